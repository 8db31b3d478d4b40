// Sets up what docs/guides/single-sign-on.md describes, with the settings on that page.
import { execFileSync } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { join } from "node:path";
import Provider from "oidc-provider";
import { listen, Server } from "./support.js";

const guide = readFileSync(new URL("../../docs/guides/single-sign-on.md", import.meta.url), "utf8");

/** Starts an identity provider, and two replicas behind a TLS proxy. groups maps each user to a list. */
export async function singleSignOn(t, groups) {
  const replicas = [];
  const pem = execFileSync("openssl", "req -x509 -newkey rsa:2048 -nodes -subj /CN=queuebox.test -keyout -".split(" "), { stdio: "pipe" });
  // The first replica starts each sign-in, and the second finishes it. Other requests alternate.
  let turn = 0;
  const proxy = https.createServer({ key: pem, cert: pem }, (request, response) => {
    const { url: path, method, headers } = request;
    const replica = replicas[path.startsWith("/sign-in/") ? Number(path.includes("callback")) : turn++ % 2];
    request.pipe(http.request(replica.origin + path, { method, headers }, (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers)))
      .on("error", () => response.destroy()));
  });
  const login = http.createServer();
  const origin = `https://queuebox.test:${await listen(t, proxy)}`;
  const provider = `http://127.0.0.1:${await listen(t, login)}`;
  const block = (name) => guide.match(new RegExp(`<!-- doctest: ${name} -->\n\`{3}\\w+\n(.*?)\n\`{3}`, "s"))[1]
    .replaceAll("https://queuebox.example.com", origin).replaceAll("https://login.example.com", provider).replaceAll("queuebox.example.com", "queuebox.test");

  const secret = "a secret + that needs %encoding";
  login.on("request", identityProvider(provider, groups, { client_id: "queuebox-console", client_secret: secret, redirect_uris: [block("redirect-uri")] }));
  const args = block("console-server").replace("0.0.0.0:7422", "127.0.0.1:0").split(" ").slice(1);
  const files = { "auth.yaml": block("console-auth"), "client-secret": `${secret}\n` };
  replicas.push(await Server.start({ auth: true, files, args }));
  replicas.push(await Server.start({ files, args, storage: `sqlite://${join(replicas[0].options.cwd, "queuebox.db")}` }));
  return { origin, provider, replicas };
}

/** Returns the handler of a provider whose login page asks only for a name, and refuses unknown ones. */
function identityProvider(issuer, groups, client) {
  const oidc = new Provider(issuer, {
    clients: [client],
    claims: { groups: ["groups"] },
    pkce: { required: () => true },
    features: { devInteractions: { enabled: false } }, // those pages load fonts from another site
    cookies: { keys: ["test"] },
    jwks: { keys: [generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })] },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: groups[sub] }) }),
  });
  const serve = oidc.callback();
  return async (request, response) => {
    const address = new URL(request.url, issuer);
    const accountId = address.searchParams.get("user");
    if (!address.pathname.startsWith("/interaction/")) return serve(request, response);
    if (!accountId) return response.writeHead(200, { "content-type": "text/html" }).end(`<form><input name="user" aria-label="User"><button>Continue</button></form>`);
    if (!groups[accountId]) return oidc.interactionFinished(request, response, { error: "access_denied" });
    const grant = new oidc.Grant({ accountId, clientId: client.client_id });
    grant.addOIDCScope((await oidc.interactionDetails(request, response)).params.scope);
    return oidc.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
  };
}
