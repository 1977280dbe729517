apiVersion: v1
kind: Pod
metadata: {name: writer-NAME}
spec:
  nodeName: NODE
  containers:
  - name: writer
    image: localhost/postgresql:15
    env:
    - {name: PGHOST, value: db-rw}
    - {name: PGUSER, value: app}
    - {name: PGPASSWORD, valueFrom: {secretKeyRef: {name: db-app, key: password}}}
    args:
    - sh
    - -c
    - |
      until psql -c 'create table if not exists rows_NAME (n int)'; do sleep 1; done
      for n in $(seq 100000); do
        timeout 5 psql -qc "insert into rows_NAME values ($n)" && echo committed $n
        sleep 0.2
      done
