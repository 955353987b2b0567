name: Bug report
description: Something doesn't work as documented. To report a vulnerability, follow the security policy instead.
body:
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
      description: Include your commands and your Compose file or manifest. Remove any tokens, keys and passwords.
    validations:
      required: true
  - type: textarea
    id: result
    attributes:
      label: What happened, and what did you expect?
    validations:
      required: true
  - type: textarea
    id: environment
    attributes:
      label: Your setup
      description: The output of `pontoon --version`, your Linux distribution, and the number of servers.
    validations:
      required: true
  - type: textarea
    id: diagnostics
    attributes:
      label: Diagnostics
      description: The output of `pontoon status` and `pontoon problems`, and any relevant lines from `journalctl -u pontoon`.
      render: text
