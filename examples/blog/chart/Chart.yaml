apiVersion: v2
name: blog
description: WordPress with MariaDB
version: 1.0.0
