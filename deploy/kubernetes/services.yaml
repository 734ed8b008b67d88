# Headless service: a DNS name for each pod. It includes pods that are not ready, because a broker must be reachable to become ready.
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
---
# A Service for each controller. Unlike a pod's IP address, its address survives a restart, so DNS caches are never stale.
apiVersion: v1
kind: Service
metadata:
  name: tidemark-0
  labels: {app.kubernetes.io/name: tidemark}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: tidemark-0}
  ports:
    - {name: data, port: 9092, targetPort: data}
---
apiVersion: v1
kind: Service
metadata:
  name: tidemark-1
  labels: {app.kubernetes.io/name: tidemark}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: tidemark-1}
  ports:
    - {name: data, port: 9092, targetPort: data}
---
apiVersion: v1
kind: Service
metadata:
  name: tidemark-2
  labels: {app.kubernetes.io/name: tidemark}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: tidemark-2}
  ports:
    - {name: data, port: 9092, targetPort: data}
