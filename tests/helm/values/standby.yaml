# A standby of an etcd that requires a certificate and a password.
tls: {secret: members, clientCertAuth: true}
auth: {secret: root}
standby: {endpoints: ["https://10.0.0.1:3379"], tlsSecret: client}
