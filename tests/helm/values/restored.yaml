# Starts from the archive of secure.yaml.
tls: {secret: members}
auth: {secret: root}
restore: {archive: /restore/first, claim: backups}
backup: {to: /backup/second, claim: backups}
