# Given certificates, root authentication, and a continuous backup to a volume.
tls: {secret: members, clientCertAuth: true}
auth: {secret: root}
backup: {to: /backup/first, claim: backups}
