# One member from a backup file, with all optional objects off.
replicas: 1
restore: {file: /restore/saved.db, claim: backups, bumpRevision: 0}
networkPolicy: {enabled: false}
topologySpread: null
