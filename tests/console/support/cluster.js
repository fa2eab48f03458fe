// Runs members on loopback, and calls their JSON gateway.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { promisify } from "node:util";

import { DEADLINE_MS, eventually } from "./eventually.js";

export const TXN_OPS_MAX = 1000;

export const base64 = (bytes) => Buffer.from(bytes).toString("base64");

export async function freeUrls(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const urls = servers.map((server) => `http://127.0.0.1:${server.address().port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return urls;
}

/** The program must succeed. */
const run = promisify(execFile);

export class Cluster {
  members = [];
  /** Root's, once authentication is on. */
  token;
  /** Set if the clients need TLS. */
  certificateFile;
  #directory = mkdtempSync(join(tmpdir(), "corestone-console-"));
  #killAll = () => this.members.forEach((member) => member.process.kill("SIGKILL"));

  async start(names = ["m1", "m2", "m3"], flags = {}) {
    await this.#launch(names, flags, (member) =>
      this.call("kv/range", { key: base64("ready") }, { member }),
    );
  }

  /** Starts members that serve their clients over TLS, with a certificate that is its own authority. */
  async startWithTls(names) {
    const [certificate, key] = ["cert.pem", "key.pem"].map((name) => join(this.#directory, name));
    const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90";
    const subject = "-subj /CN=member -addext subjectAltName=IP:127.0.0.1";
    const words = `${request} ${subject} -addext basicConstraints=CA:FALSE`.split(" ");
    await run("openssl", [...words, "-out", certificate, "-keyout", key]);
    this.certificateFile = certificate;
    await this.start(names, { "cert-file": certificate, "key-file": key });
  }

  /** Starts one member that follows a cluster with authentication. */
  async startStandby(source) {
    const password = join(this.#directory, "password");
    writeFileSync(password, "root-password", { mode: 0o600 });
    const flags = {
      follow: source.members[0].url,
      "follow-user": "root",
      "follow-password-file": password,
    };
    await this.#launch(["standby"], flags, async () => {
      this.token = await this.tokenOf("root");
      await this.get("ready");
    });
  }

  async #launch(names, moreFlags, checkReady) {
    const urls = await freeUrls(names.length * 3);
    this.members = names.map((name) => ({
      name,
      url: urls.pop().replace("http", this.certificateFile ? "https" : "http"),
      peerUrl: urls.pop(),
      binaryUrl: urls.pop(),
      log: "",
    }));
    const initial = this.members.map(({ name, peerUrl }) => `${name}=${peerUrl}`).join(",");
    for (const member of this.members) {
      const flags = {
        name: member.name,
        "data-dir": join(this.#directory, member.name),
        "listen-client-urls": member.url,
        "advertise-client-urls": member.url,
        "listen-peer-urls": member.peerUrl,
        "initial-advertise-peer-urls": member.peerUrl,
        "listen-binary-urls": member.binaryUrl,
        "initial-cluster": initial,
        "enable-console": true,
        cores: 1,
        "bcrypt-cost": 4,
        "max-txn-ops": TXN_OPS_MAX,
        "quota-backend-bytes": 256 << 20,
        "space-reserve-bytes": 4 << 20,
        ...moreFlags,
      };
      member.args = Object.entries(flags).map(([flag, value]) => `--${flag}=${value}`);
      this.#spawn(member);
    }
    process.once("exit", this.#killAll);
    for (const member of this.members) {
      await eventually(() => checkReady(member)).catch((cause) => {
        throw new Error(`${member.name} does not serve:\n${member.log}`, { cause });
      });
    }
  }

  #spawn(member) {
    member.process = spawn(process.env.CORESTONE_TEST_BINARY, member.args, {
      stdio: ["ignore", "ignore", "pipe"],
    });
    member.process.stderr.on("data", (text) => (member.log = (member.log + text).slice(-4000)));
    member.exited = once(member.process, "exit");
    member.isKilled = false;
  }

  async restart(member) {
    await this.kill(member);
    this.#spawn(member);
    this.token = await eventually(() => this.tokenOf("root", { member }));
  }

  async kill(member) {
    member.process.kill("SIGKILL");
    await member.exited;
    member.isKilled = true;
  }

  async stop() {
    await Promise.all(this.members.map((member) => this.kill(member)));
    process.off("exit", this.#killAll);
    rmSync(this.#directory, { recursive: true });
  }

  get running() {
    return this.members.filter((member) => !member.isKilled);
  }

  /** Returns the response as soon as it begins. */
  async open(
    path,
    body,
    { member = this.running[0], token = this.token, agent = false, keyspace } = {},
  ) {
    const headers = {
      ...(token && { authorization: token }),
      ...(keyspace && { "corestone-keyspace": keyspace }),
    };
    const ca = this.certificateFile && readFileSync(this.certificateFile);
    const options = { method: "POST", headers, agent, ca };
    const outgoing = (ca ? https : http).request(`${member.url}/v3/${path}`, options);
    const [response] = await once(outgoing.end(JSON.stringify(body)), "response", {
      signal: AbortSignal.timeout(DEADLINE_MS),
    });
    return response;
  }

  async call(path, body = {}, options = {}) {
    const response = await this.open(path, body, options);
    const result = await json(response);
    assert.equal(response.statusCode, 200, `${path}: ${JSON.stringify(result)}`);
    return result;
  }

  /** Runs `corestone ctl` as root. */
  async ctl(...args) {
    const login = this.token ? ["--user=root:root-password"] : [];
    const flags = [`--endpoints=${this.running[0].binaryUrl}`, "--command-timeout=30s", ...login];
    await run(process.env.CORESTONE_TEST_BINARY, ["ctl", ...flags, ...args]);
  }

  /** Runs a line that the console shows in a shell, and types root's password if that is needed. */
  async paste(line) {
    const typed = this.token ? "echo root-password | " : "";
    await run("sh", ["-c", `corestone() { ${typed}"$CORESTONE_TEST_BINARY" "$@"; }\n${line}`]);
  }

  put(key, value, { lease, ...options } = {}) {
    return this.call("kv/put", { key: base64(key), value: base64(value), lease }, options);
  }

  async putAll(pairs) {
    for (let start = 0; start < pairs.length; start += TXN_OPS_MAX) {
      const success = pairs
        .slice(start, start + TXN_OPS_MAX)
        .map(([key, value]) => ({ request_put: { key: base64(key), value: base64(value) } }));
      await this.call("kv/txn", { success });
    }
  }

  /** The key with its value as a Buffer, or undefined. */
  async get(key, options) {
    const kv = (await this.call("kv/range", { key: base64(key) }, options)).kvs?.[0];
    return kv && { ...kv, value: Buffer.from(kv.value ?? "", "base64") };
  }

  async leader() {
    return eventually(async () => {
      for (const member of this.running) {
        const { header, leader } = await this.call("maintenance/status", {}, { member });
        if (leader === header.member_id) return member;
      }
      throw new Error("no member leads");
    });
  }

  /** Adds a user with the password NAME-password, and a role of the same name. */
  async addUser(name, permissions = []) {
    await this.call("auth/user/add", { name, password: `${name}-password` });
    await this.call("auth/role/add", { name });
    await this.call("auth/user/grant", { user: name, role: name });
    for (const [permType, key, end = ""] of permissions) {
      await this.call("auth/role/grant", {
        name,
        perm: { permType, key: base64(key), range_end: base64(end) },
      });
    }
  }

  async tokenOf(name, options) {
    return (
      await this.call(
        "auth/authenticate",
        { name, password: `${name}-password` },
        { ...options, token: "" },
      )
    ).token;
  }

  async enableAuthentication() {
    await this.addUser("root");
    await this.call("auth/enable");
    this.token = await this.tokenOf("root");
  }
}
