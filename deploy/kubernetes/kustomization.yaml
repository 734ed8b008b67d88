# kubectl apply --kustomize deploy/kubernetes
#
# WARNING: this cluster has no authentication, so every pod can read, write and delete all records. The Helm chart is secured.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - disruption-budget.yaml
  - statefulset.yaml
