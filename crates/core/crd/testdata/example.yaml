apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: backups.example.com
spec:
  group: example.com
  scope: Namespaced
  names: {plural: backups, kind: Backup}
  versions:
    - name: v1
      served: true
      storage: true
      additionalPrinterColumns:
        - {name: Keep, type: integer, jsonPath: .spec.keep}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              required: [database]
              properties:
                keep: {type: integer, minimum: 1, default: 7}
                database:
                  type: string
                  x-kubernetes-validations:
                    - {rule: self == oldSelf, message: cannot be changed}
---
apiVersion: example.com/v1
kind: Backup
metadata: {name: shop}
spec: {database: shop}
