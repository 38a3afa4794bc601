# An object of each built-in kind that kube-apiserver does not create by itself.
# `test_kinds` adds the name "sample" to those without metadata.
- {apiVersion: v1, kind: ConfigMap, data: {text: "two\nlines", "yes": "1"}, binaryData: {raw: /wA=}}
- {apiVersion: v1, kind: Secret, stringData: {password: open}}
- {apiVersion: v1, kind: Endpoints, subsets: [{addresses: [{ip: 10.1.1.1}], ports: [{port: 80}]}]}
- {apiVersion: v1, kind: Event, involvedObject: {kind: Pod, namespace: default, name: p}, reason: Test}
- {apiVersion: v1, kind: LimitRange, spec: {limits: [{type: PersistentVolumeClaim, max: {storage: 2Gi}}]}}
- {apiVersion: v1, kind: Node, spec: {taints: [{key: a, effect: NoSchedule}]}}
- apiVersion: v1
  kind: PersistentVolume
  spec: {capacity: {storage: 1.5Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /data}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- apiVersion: v1
  kind: Pod
  spec: &pod
    automountServiceAccountToken: false
    terminationGracePeriodSeconds: 0
    volumes: [{name: scratch, emptyDir: {sizeLimit: 1Mi}}, {name: settings, configMap: {name: sample}}]
    containers:
      - name: app
        image: none.invalid/app
        env: [{name: A, valueFrom: {secretKeyRef: {name: sample, key: password}}}, {name: B, value: ""}]
        ports: [{name: http, containerPort: 80}]
        resources: {limits: {cpu: 500m, memory: 64Mi}}
        livenessProbe: {httpGet: {port: http}}
        readinessProbe: {tcpSocket: {port: 80}}
        securityContext: {runAsUser: 0, privileged: false}
- {apiVersion: v1, kind: PodTemplate, template: &template {metadata: {labels: &labels {app: a}}, spec: *pod}}
- {apiVersion: v1, kind: ReplicationController, spec: {replicas: 0, template: *template}}
- {apiVersion: v1, kind: Service, spec: {type: NodePort, ports: [{port: 80, targetPort: http}]}}
- {apiVersion: v1, kind: ServiceAccount, imagePullSecrets: [{name: sample}]}
- {apiVersion: apps/v1, kind: ControllerRevision, revision: 0, data: {spec: {list: [1, null]}}}
- {apiVersion: apps/v1, kind: DaemonSet, spec: &set {selector: {matchLabels: *labels}, template: *template}}
- {apiVersion: apps/v1, kind: Deployment, spec: *set}
- {apiVersion: apps/v1, kind: ReplicaSet, spec: *set}
- apiVersion: apps/v1
  kind: StatefulSet
  spec:
    <<: *set
    volumeClaimTemplates:
      - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
- {apiVersion: batch/v1, kind: Job, spec: &job {template: {spec: {<<: *pod, restartPolicy: Never}}}}
- {apiVersion: batch/v1, kind: CronJob, spec: {schedule: "0 0 * * *", jobTemplate: {spec: *job}}}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  spec: {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: sample}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingWebhookConfiguration
  webhooks: &hooks
    - name: never.kinds.example
      sideEffects: None
      admissionReviewVersions: [v1]
      clientConfig: {url: "https://none.invalid"}
      rules: &rules [{operations: [CREATE], apiGroups: [none.example], apiVersions: [v1], resources: [none]}]
- {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, webhooks: *hooks}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  spec: {matchConstraints: {resourceRules: *rules}, validations: [{expression: "true"}]}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicyBinding
  spec: {policyName: sample, validationActions: [Deny]}
- {apiVersion: coordination.k8s.io/v1, kind: Lease, spec: {renewTime: "2024-01-02T03:04:05.000006Z"}}
- {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, endpoints: [{addresses: [10.1.1.1]}]}
- {apiVersion: networking.k8s.io/v1, kind: IngressClass, spec: {controller: kinds.example/none}}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  spec: {rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}]}}]}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, spec: {podSelector: {}, ingress: [{}]}}
- {apiVersion: node.k8s.io/v1, kind: RuntimeClass, handler: none, overhead: {podFixed: {cpu: 10m}}}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {minAvailable: 50%}}
- {apiVersion: resource.k8s.io/v1, kind: DeviceClass, spec: {config: [{opaque: {driver: a.example, parameters: {a: 1}}}]}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  spec: &claim {devices: {requests: [{name: one, exactly: {deviceClassName: sample}}]}}
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, spec: {spec: *claim}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  spec: {driver: a.example, allNodes: true, pool: {name: p, resourceSliceCount: 1}, devices: [{name: d}]}
- {apiVersion: storage.k8s.io/v1, kind: CSIDriver, spec: {}}
- {apiVersion: storage.k8s.io/v1, kind: CSINode, spec: {drivers: []}}
- {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, storageClassName: sample, capacity: 1Ti}
- {apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: a.example/none}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  spec: {attacher: a.example, nodeName: sample, source: {persistentVolumeName: sample}}
- {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, driverName: a.example, parameters: {a: b}}
- {apiVersion: v1, kind: ResourceQuota, spec: {hard: {count/widgets.test.example: "9"}}}
- apiVersion: admissionregistration.k8s.io/v1beta1
  kind: MutatingAdmissionPolicy
  spec:
    matchConstraints: {resourceRules: *rules}
    reinvocationPolicy: Never
    mutations: [{patchType: JSONPatch, jsonPatch: {expression: "[JSONPatch{op: 'remove', path: '/a'}]"}}]
- {apiVersion: admissionregistration.k8s.io/v1beta1, kind: MutatingAdmissionPolicyBinding, spec: {policyName: sample}}
- apiVersion: coordination.k8s.io/v1beta1
  kind: LeaseCandidate
  spec: {leaseName: sample, binaryVersion: 1.34.0, emulationVersion: 1.34.0, strategy: OldestEmulationVersion}
- {apiVersion: internal.apiserver.k8s.io/v1alpha1, kind: StorageVersion, metadata: {name: a.sample}, spec: {}, status: {}}
- {apiVersion: resource.k8s.io/v1alpha3, kind: DeviceTaintRule, spec: {taint: {key: a.example/worn, effect: NoSchedule}}}
