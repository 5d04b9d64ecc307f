image: xebec-example:1
storage: 100Mi
nodePort: 30081
