{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
spec:
  podSelector:
    matchLabels:
      app: {{ .Release.Name }}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports:
        - port: 6379
      {{- if not .Values.networkPolicy.allowExternal }}
      from:
        - podSelector:
            matchLabels:
              app: {{ .Release.Name }}
        - podSelector:
            matchLabels:
              {{ .Release.Name }}-client: "true"
      {{- end }}
  # Replicas look up the primary, and connect to it.
  egress:
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
    - ports:
        - port: 6379
      to:
        - podSelector:
            matchLabels:
              app: {{ .Release.Name }}
{{- end }}
