# Kubernetes can start a job twice, even with concurrencyPolicy: Forbid. This one succeeds once a day. Apply role.yaml first.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: report
spec:
  schedule: 0 2 * * *
  timeZone: Etc/UTC
  # A run counts for the day on which its pod starts, so it must not start or retry too late.
  startingDeadlineSeconds: 3600
  jobTemplate:
    spec:
      activeDeadlineSeconds: 14400
      template:
        spec:
          serviceAccountName: leasehold
          restartPolicy: OnFailure
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: report
              # Your image, with leasehold in it.
              image: registry.example.com/app:1.0
              command: [leasehold, run, --once-per, day, --tz, UTC, --ttl, 2m, --wait, 2h, --max-hold, 1h, report, --, /opt/app/report.sh]
              env:
                # The pod's own namespace.
                - name: LEASEHOLD_STORE
                  value: "k8s://"
              # Add what your command needs.
              resources:
                requests:
                  cpu: 50m
                  memory: 64Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop: [ALL]
