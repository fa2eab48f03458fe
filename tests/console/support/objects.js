// The objects that the tests create through a Kubernetes API server.

import { base64 } from "./cluster.js";

export const HOSTILE = '<img src=x onerror="alert(1)">\x1b[2J\u202e';
export const HOSTILE_SHOWN = '<img src=x onerror="alert(1)">\\x1b[2J\\u{202e}';

const TIME = "2024-05-06T07:08:09Z";
const MICRO_TIME = "2024-05-06T07:08:09.001200Z";
const labels = { app: "checkout", tier: "web" };
const spec = {
  containers: [
    {
      name: "web",
      image: "shop/checkout:1.4",
      args: ["--listen", ""],
      ports: [{ name: "http", containerPort: 8080 }],
      env: [{ name: "PASSWORD", valueFrom: { secretKeyRef: { name: "login", key: "password" } } }],
      resources: { requests: { cpu: "250m", memory: "64Mi" } },
      readinessProbe: { httpGet: { path: "/ready", port: "http" } },
      securityContext: { runAsUser: 0, privileged: false, capabilities: { drop: ["ALL"] } },
    },
  ],
  volumes: [
    { name: "cache", emptyDir: {} },
    { name: "settings", configMap: { name: "settings" } },
  ],
};
const template = { metadata: { labels }, spec };
const workload = { spec: { replicas: 0, selector: { matchLabels: labels }, template } };
const job = {
  metadata: { labels },
  spec: { template: { spec: { ...spec, restartPolicy: "Never" } } },
};

/** An object of the namespace `shop`, with its place in the API and in the store. */
function namespaced(group, resource, name, fields = {}, folder = resource) {
  const collection = `${group ? `/apis/${group}` : "/api"}/v1/namespaces/shop/${resource}`;
  const body = { ...fields, metadata: { name, ...fields.metadata } };
  return {
    collection,
    path: `${collection}/${name}`,
    key: `/registry/${folder}/shop/${name}`,
    body,
  };
}

function clusterWide(...args) {
  const { collection, path, key, body } = namespaced(...args);
  const strip = (text) => text.replace(/(\/namespaces)?\/shop\//, "/");
  return {
    collection: strip(collection),
    path: strip(path),
    key: key.replace("/shop/", "/"),
    body,
  };
}

export const POD = namespaced("", "pods", "checkout-7d4b9-x2k8f", {
  metadata: {
    labels,
    ownerReferences: [
      {
        apiVersion: "apps/v1",
        kind: "ReplicaSet",
        name: "checkout-7d4b9",
        uid: "1",
        controller: true,
      },
    ],
  },
  spec,
});

export const POD_STATUS = {
  phase: "Running",
  podIP: "10.0.0.7",
  conditions: [{ type: "Ready", status: "True", lastTransitionTime: TIME }],
  containerStatuses: [
    {
      name: "web",
      ready: true,
      state: { running: { startedAt: TIME } },
      lastState: { terminated: { exitCode: -1 } },
    },
  ],
};

export const SECRET = namespaced("", "secrets", "login", {
  metadata: {
    labels,
    annotations: {
      "kubectl.kubernetes.io/last-applied-configuration": JSON.stringify({
        data: { password: base64("hunter-1") },
      }),
    },
  },
  stringData: { password: "hunter-1", user: "hunter" },
});

export const ENCRYPTED = namespaced("", "podtemplates", "sealed", { template });

export const UNLISTED = namespaced("policy", "poddisruptionbudgets", "checkout", {
  metadata: { labels },
  spec: { selector: { matchLabels: labels } },
});

export const DEFINITION = clusterWide(
  "apiextensions.k8s.io",
  "customresourcedefinitions",
  "carts.example.com",
  {
    spec: {
      group: "example.com",
      scope: "Namespaced",
      names: { plural: "carts", kind: "Cart" },
      versions: [
        {
          name: "v1",
          served: true,
          storage: true,
          schema: {
            openAPIV3Schema: { type: "object", "x-kubernetes-preserve-unknown-fields": true },
          },
        },
      ],
    },
  },
);

export const CUSTOM = namespaced(
  "example.com",
  "carts",
  "ann",
  {
    apiVersion: "example.com/v1",
    kind: "Cart",
    metadata: { labels },
    spec: { items: [{ name: "thé", price: 2.5 }], [HOSTILE]: HOSTILE },
  },
  "example.com/carts",
);

const RBAC = "rbac.authorization.k8s.io";
const role = { rules: [{ apiGroups: [""], resources: ["pods"], verbs: ["get"] }] };
const binding = {
  roleRef: { kind: "ClusterRole", name: "reader" },
  subjects: [{ kind: "User", name: "ann" }],
};

/** One of each kind whose fields have names, in an order in which they can be created. */
export const NAMED = [
  clusterWide("", "namespaces", "shop"),
  namespaced("", "serviceaccounts", "default", { imagePullSecrets: [{ name: "login" }] }),
  POD,
  SECRET,
  namespaced("", "configmaps", "settings", { data: { "app.ini": "a=1\nb=2\n", odd: HOSTILE } }),
  namespaced(
    "",
    "services",
    "checkout",
    { spec: { clusterIP: "None", selector: labels, ports: [{ port: 80, targetPort: 8080 }] } },
    "services/specs",
  ),
  namespaced("", "events", "pulled", {
    involvedObject: { kind: "Pod", namespace: "shop", name: "checkout" },
    message: HOSTILE,
    count: 3,
    firstTimestamp: TIME,
  }),
  namespaced("", "persistentvolumeclaims", "data", {
    spec: { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "1Gi" } } },
  }),
  clusterWide(
    "",
    "nodes",
    "node-1",
    {
      spec: { podCIDR: "10.0.1.0/24", unschedulable: true },
      status: {
        capacity: { cpu: "4" },
        nodeInfo: { architecture: "amd64" },
        daemonEndpoints: { kubeletEndpoint: { Port: 10250 } },
        images: [{ names: ["a"], sizeBytes: 5e9 }],
      },
    },
    "minions",
  ),
  ...["deployments", "replicasets", "statefulsets", "daemonsets"].map((resource) =>
    namespaced("apps", resource, "checkout", workload),
  ),
  namespaced("batch", "jobs", "report", job),
  namespaced("batch", "cronjobs", "report", { spec: { schedule: "@daily", jobTemplate: job } }),
  namespaced("coordination.k8s.io", "leases", "leader", {
    spec: { holderIdentity: "node-1", leaseTransitions: 0, renewTime: MICRO_TIME },
  }),
  namespaced("discovery.k8s.io", "endpointslices", "checkout", {
    addressType: "IPv4",
    endpoints: [{ addresses: ["10.0.0.7"], conditions: { ready: false } }],
    ports: [{ port: 80 }],
  }),
  namespaced(RBAC, "roles", "reader", role),
  namespaced(RBAC, "rolebindings", "reader", binding),
  clusterWide(RBAC, "clusterroles", "reader", role),
  clusterWide(RBAC, "clusterrolebindings", "reader", binding),
];
