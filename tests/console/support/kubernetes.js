// Runs a kube-apiserver on loopback, which stores its objects in the cluster.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { generateKeyPairSync, randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { request } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";

import { freeUrls } from "./cluster.js";
import { DEADLINE_MS, eventually } from "./eventually.js";

const START_MS_MAX = 180_000;

export class ApiServer {
  #directory = mkdtempSync(join(tmpdir(), "corestone-apiserver-"));
  #token = randomBytes(16).toString("hex");
  #port;
  #process;
  #exited;

  #file(name, content) {
    writeFileSync(join(this.#directory, name), content);
    return join(this.#directory, name);
  }

  /** The server encrypts PodTemplates, and no other kind. */
  async start(storeUrl) {
    this.#port = new URL((await freeUrls(1))[0]).port;
    const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
    const key = this.#file("key.pem", privateKey.export({ type: "sec1", format: "pem" }));
    const keys = [{ name: "first", secret: randomBytes(32).toString("base64") }];
    const encryption = {
      apiVersion: "apiserver.config.k8s.io/v1",
      kind: "EncryptionConfiguration",
      resources: [{ resources: ["podtemplates"], providers: [{ aescbc: { keys } }] }],
    };
    const flags = [
      `--etcd-servers=${storeUrl}`,
      "--etcd-compaction-interval=0",
      "--watch-cache=false",
      `--cert-dir=${this.#directory}`,
      "--bind-address=127.0.0.1",
      "--advertise-address=127.0.0.1",
      `--secure-port=${this.#port}`,
      "--endpoint-reconciler-type=none",
      "--service-cluster-ip-range=10.0.0.0/24",
      "--service-account-issuer=https://127.0.0.1",
      `--service-account-key-file=${key}`,
      `--service-account-signing-key-file=${key}`,
      `--token-auth-file=${this.#file("tokens.csv", `${this.#token},admin,1,system:masters`)}`,
      `--encryption-provider-config=${this.#file("encryption.json", JSON.stringify(encryption))}`,
    ];
    this.#process = spawn(process.env.CORESTONE_TEST_KUBE_APISERVER, flags, {
      stdio: ["ignore", "ignore", "pipe"],
    });
    this.#exited = once(this.#process, "exit");
    process.once("exit", () => this.#process.kill("SIGKILL"));
    let log = "";
    this.#process.stderr.on("data", (part) => (log = (log + part).slice(-4000)));
    await eventually(() => this.call("GET", "/readyz"), START_MS_MAX).catch((cause) => {
      throw new Error(`kube-apiserver does not serve:\n${log}`, { cause });
    });
  }

  async stop() {
    this.#process?.kill("SIGKILL");
    await this.#exited;
    rmSync(this.#directory, { recursive: true });
  }

  async call(method, path, body) {
    const outgoing = request(`https://127.0.0.1:${this.#port}${path}`, {
      method,
      agent: false,
      ca: readFileSync(join(this.#directory, "apiserver.crt")),
      signal: AbortSignal.timeout(DEADLINE_MS),
      headers: {
        authorization: `Bearer ${this.#token}`,
        "user-agent": "test",
        "content-type":
          method === "PATCH" ? "application/strategic-merge-patch+json" : "application/json",
      },
    });
    const [response] = await once(outgoing.end(JSON.stringify(body)), "response");
    const result = await text(response);
    assert.ok(response.statusCode < 300, `${method} ${path}: ${result}`);
    return response.headers["content-type"] === "application/json" ? JSON.parse(result) : result;
  }
}
