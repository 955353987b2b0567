name: Feature request
description: Suggest something that Pontoon should do.
body:
  - type: textarea
    id: goal
    attributes:
      label: What are you trying to do?
    validations:
      required: true
  - type: textarea
    id: workaround
    attributes:
      label: How do you do it today?
      description: If another tool does it well, tell us which.
