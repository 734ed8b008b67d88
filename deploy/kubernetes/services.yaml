# Headless service: a DNS name for each node. It includes nodes that are not ready, which a new cluster needs to bootstrap.
apiVersion: v1
kind: Service
metadata:
  name: tidemark-nodes
  labels: {app.kubernetes.io/name: tidemark}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: tidemark}
  ports:
    - {name: data, port: 9092, targetPort: data}
    - {name: http, port: 9644, targetPort: http}
---
# The bootstrap address for clients: any node that is ready. Clients discover the other nodes from it.
apiVersion: v1
kind: Service
metadata:
  name: tidemark
  labels: {app.kubernetes.io/name: tidemark}
spec:
  selector: {app.kubernetes.io/name: tidemark}
  ports:
    - {name: data, port: 9092, targetPort: data}
