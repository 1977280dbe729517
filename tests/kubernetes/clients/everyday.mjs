// What programs do with the official JavaScript client, against the cluster of KUBECONFIG.
import assert from 'node:assert/strict';
import { PassThrough } from 'node:stream';
import * as k8s from '@kubernetes/client-node';

const config = new k8s.KubeConfig();
config.loadFromDefault();
const core = config.makeApiClient(k8s.CoreV1Api);
const [namespace, name] = ['default', 'shell'];

const pods = k8s.makeInformer(config, '/api/v1/namespaces/default/pods', () => core.listNamespacedPod({ namespace }));
const running = new Promise((resolve) => pods.on('change', (pod) => pod.status.phase === 'Running' && resolve()));
const deleted = new Promise((resolve) => pods.on('delete', resolve));
await pods.start();

const container = { name: 'c', image: 'busybox', imagePullPolicy: 'Never', command: ['sleep', '999'] };
const pod = { apiVersion: 'v1', kind: 'Pod', metadata: { name, namespace }, spec: { containers: [container] } };
await k8s.KubernetesObjectApi.makeApiClient(config).create(pod);
await assert.rejects(core.createNamespacedPod({ namespace, body: pod }), { code: 409 });
await running;

const patch = [{ op: 'add', path: '/metadata/labels', value: { seen: 'yes' } }];
await core.patchNamespacedPod({ namespace, name, body: patch });
assert.equal((await core.listNamespacedPod({ namespace, labelSelector: 'seen=yes' })).items.length, 1);

const output = new PassThrough();
const status = await new Promise((resolve) =>
  new k8s.Exec(config).exec(namespace, name, 'c', ['sh', '-c', 'echo hi; exit 3'], output, null, null, false, resolve),
);
assert.deepEqual([output.read().toString(), status.details.causes[0].message], ['hi\n', '3']);

await core.deleteNamespacedPod({ namespace, name, gracePeriodSeconds: 0 });
await deleted;
console.log('finished');
process.exit();
