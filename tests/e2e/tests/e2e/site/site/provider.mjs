// A certified OpenID Connect provider. Each account is a JSON file of claims in the current
// directory, so that a test can change it.
import { existsSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";

const [tools, port, callback] = process.argv.slice(2);
const { default: Provider } = await import(createRequire(`${tools}/`).resolve("oidc-provider"));

new Provider(`http://127.0.0.1:${port}`, {
  clients: [
    {
      client_id: "nube",
      client_secret: readFileSync("secret", "utf8"),
      redirect_uris: [callback],
      grant_types: ["authorization_code", "refresh_token"],
    },
  ],
  claims: { email: ["email", "email_verified"], groups: ["groups"] },
  pkce: { required: () => true },
  // A client that uses a token twice then loses the login.
  rotateRefreshToken: true,
  findAccount(_context, sub) {
    if (!existsSync(`${sub}.json`)) return undefined;
    const claims = JSON.parse(readFileSync(`${sub}.json`, "utf8"));
    return { accountId: sub, claims: () => ({ sub, ...claims }) };
  },
}).listen(Number(port), "127.0.0.1");
