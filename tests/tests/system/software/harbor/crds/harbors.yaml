apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: harbors.sea.example
spec:
  group: sea.example
  scope: Namespaced
  names: {kind: Harbor, listKind: HarborList, plural: harbors, singular: harbor, shortNames: [hb], categories: [sea]}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns:
    - {name: Berths, type: integer, jsonPath: .spec.berths}
    - {name: Free, type: integer, jsonPath: .status.free}
    schema:
      openAPIV3Schema:
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            required: [berths]
            properties:
              berths: {type: integer, minimum: 1}
              ships: {type: array, items: {type: string}, x-kubernetes-list-type: set}
            x-kubernetes-validations:
            - {rule: "!has(self.ships) || size(self.ships) <= self.berths", message: more ships than berths}
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              free: {type: integer}
