apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: trioetcd
  labels: {app: trioetcd}
spec:
  jobLabel: app
  selector:
    matchExpressions:
      - {key: app, operator: In, values: [trioetcd, trioetcd-backup]}
  endpoints:
    - port: metrics
