apiVersion: example.com/v1
kind: Database
metadata:
  name: shop
  namespace: default
spec:
  image: postgres
  replicas: 1
