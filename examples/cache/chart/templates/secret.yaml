{{- $existing := lookup "v1" "Secret" .Release.Namespace .Release.Name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
data:
  # An upgrade keeps the password.
  password: {{ dig "data" "password" (randAlphaNum 24 | b64enc) $existing }}
