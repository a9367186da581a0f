# The durable mode with a volume for each pod: acknowledged writes also survive the loss of all pods.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - ../durable

components:
  - ../../components/persistence
