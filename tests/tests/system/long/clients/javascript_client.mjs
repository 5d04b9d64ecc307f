// The official JavaScript client against the pod of pod.yaml. It closes standard input by the fifth version of the stream protocol.

import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { once } from "node:events";
import fs from "node:fs";
import net from "node:net";
import { PassThrough, Readable } from "node:stream";
import { setTimeout } from "node:timers/promises";

const k8s = await import(`${process.env.NODE_PATH}/@kubernetes/client-node/dist/index.js`);
const config = new k8s.KubeConfig();
config.loadFromDefault();
const core = config.makeApiClient(k8s.CoreV1Api);

const CONTAINER = ["default", "echo", "main"];
const TIMEOUT_MS = 60_000;
const data = randomBytes(3 << 20);
const digest = createHash("sha256").update(data).digest("hex");

/** A stream that keeps what is written to it. */
function sink() {
  const stream = Object.assign(new PassThrough(), { text: "" });
  return stream.on("data", (chunk) => (stream.text += chunk));
}

async function until(condition) {
  while (!(await condition())) await setTimeout(200);
}

async function run(script, stdin = null) {
  const [stdout, stderr] = [sink(), sink()];
  const status = await new Promise((resolve, reject) => {
    new k8s.Exec(config).exec(...CONTAINER, ["sh", "-c", script], stdout, stderr, stdin, false, resolve).catch(reject);
  });
  return [stdout.text, stderr.text, status.details?.causes[0].message ?? status.status];
}

const tests = {
  async exec() {
    assert.deepEqual(await run("echo 'a b+ä&'; echo wrong >&2; exit 7"), ["a b+ä&\n", "wrong\n", "7"]);
  },
  async execUntilTheEndOfInput() {
    assert.deepEqual(await run("sha256sum", Readable.from([data])), [`${digest}  -\n`, "", "Success"]);
  },
  async execInATerminal() {
    const terminal = Object.assign(sink(), { rows: 31, columns: 99 });
    const command = ["sh", "-c", "while sleep 0.2; do stty size; done"];
    const socket = await new k8s.Exec(config).exec(...CONTAINER, command, terminal, sink(), new PassThrough(), true);
    await until(() => terminal.text.includes("31 99"));
    socket.close();
  },
  async attach() {
    const [stdin, stdout] = [new PassThrough(), sink()];
    const socket = await new k8s.Attach(config).attach(...CONTAINER, stdout, sink(), stdin, false);
    stdin.write("javascript\n");
    await until(() => stdout.text.includes("got javascript"));
    socket.close();
  },
  async copy() {
    const [from, to] = ["from", "to"].map((name) => fs.mkdtempSync(`${process.env.HOME}/${name}`));
    fs.writeFileSync(`${from}/data`, data);
    await new k8s.Cp(config).cpToPod(...CONTAINER, from, "/root");
    await until(async () => (await run("sha256sum /root/data"))[0].includes(digest));
    await new k8s.Cp(config).cpFromPod(...CONTAINER, "root/data", to);
    await until(() => fs.existsSync(`${to}/root/data`) && fs.readFileSync(`${to}/root/data`).equals(data));
  },
  async logs() {
    assert.match(await core.readNamespacedPodLog({ namespace: "default", name: "echo", timestamps: true }), /\dZ first/);
    const log = sink();
    await new k8s.Log(config).log(...CONTAINER, log, { follow: true, tailLines: 1 });
    await run("echo later >/proc/1/fd/1");
    await until(() => log.text.includes("later"));
    assert.doesNotMatch(log.text, /first/);
  },
  async portForward() {
    const server = net.createServer((socket) => new k8s.PortForward(config).portForward("default", "echo", [8080], socket, null, socket));
    await once(server.listen(0, "127.0.0.1"), "listening");
    assert.match(await (await fetch(`http://127.0.0.1:${server.address().port}/`)).text(), /Hello from xebec-example/);
  },
  async watch() {
    const [seen, namespace, name] = [[], "default", "watched"];
    const informer = k8s.makeInformer(config, "/api/v1/namespaces/default/configmaps", () => core.listNamespacedConfigMap({ namespace }));
    for (const verb of ["add", "update", "delete"]) informer.on(verb, (object) => object.metadata.name === name && seen.push(verb));
    await informer.start();
    await k8s.KubernetesObjectApi.makeApiClient(config).create({ apiVersion: "v1", kind: "ConfigMap", metadata: { name, namespace } });
    await core.patchNamespacedConfigMap({ namespace, name, body: [{ op: "add", path: "/data", value: { a: "b" } }] });
    await core.deleteNamespacedConfigMap({ namespace, name });
    await until(() => seen.length >= 3);
    assert.deepEqual(seen, ["add", "update", "delete"]);
  },
};

for (const [name, test] of Object.entries(tests)) {
  const error = await Promise.race([test(), setTimeout(TIMEOUT_MS, "timed out")]).catch((error) => error.message);
  console.log(name, error ?? "ok");
  if (error !== undefined) process.exitCode = 1;
}
process.exit();
