# Creates the volume of a new broker from a snapshot in the claim flota-backups. docs/kubernetes.md fills in the placeholders.
# Adapt the size, the storage class, the pull secrets and the user ids if your values differ from the chart's defaults.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-POD
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 8Gi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: restore-POD
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: restore
          image: IMAGE
          args: [restore, /backup/SNAPSHOT]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: backup, mountPath: /backup, readOnly: true}
            - {name: data, mountPath: /data}
      volumes:
        - name: backup
          persistentVolumeClaim: {claimName: flota-backups}
        - name: data
          persistentVolumeClaim: {claimName: data-POD}
