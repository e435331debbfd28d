// A real OpenID provider on loopback. Its login page accepts any account in `accounts`, without a password.
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { once } from "node:events";
import https from "node:https";
import Provider from "oidc-provider";

export const CLIENT_ID = "longshore";
// The provider's own pages load a font from the internet.
const LOGIN_PAGE = "<!doctype html><title>Issuer</title><form><label>Account <input name=account></label></form>";

export class Issuer {
  /** Claims by subject. */
  accounts = new Map();

  /** Without `secret`, the client is public. */
  constructor({ port, certificate, regions, secret }) {
    this.port = port;
    this.url = `https://localhost:${port}`;
    const client = {
      client_id: CLIENT_ID,
      grant_types: ["authorization_code", "refresh_token"],
      redirect_uris: regions.map((region) => `${region.url}/console/sso/callback`),
      ...(secret ? { client_secret: secret } : { token_endpoint_auth_method: "none" }),
    };
    this.provider = new Provider(this.url, {
      clients: [client],
      claims: { openid: ["sub"], profile: ["name", "preferred_username", "groups"], email: ["email"] },
      cookies: { keys: [randomUUID()] },
      features: { devInteractions: { enabled: false } },
      findAccount: (_, sub) => this.accounts.has(sub) ? { accountId: sub, claims: () => ({ sub, ...this.accounts.get(sub) }) } : undefined,
      jwks: { keys: [generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })] },
      pkce: { required: () => true },
      renderError: (context, details) => (context.body = details),
      rotateRefreshToken: true,
      ttl: { AccessToken: 600, Grant: 600, IdToken: 600, Interaction: 600, RefreshToken: 600, Session: 600 },
    });
    const protocol = this.provider.callback();
    this.server = https.createServer(certificate, (request, response) =>
      request.url.startsWith("/interaction/") ? this.#interact(request, response) : protocol(request, response),
    );
  }

  async #interact(request, response) {
    const accountId = new URL(request.url, this.url).searchParams.get("account");
    if (!accountId) return response.setHeader("content-type", "text/html").end(LOGIN_PAGE);
    if (!this.accounts.has(accountId)) return this.provider.interactionFinished(request, response, { error: "access_denied" });
    const { params } = await this.provider.interactionDetails(request, response);
    const grant = new this.provider.Grant({ accountId, clientId: CLIENT_ID });
    grant.addOIDCScope(params.scope);
    return this.provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
  }

  async start() {
    await once(this.server.listen(this.port, "127.0.0.1"), "listening");
  }

  stop() {
    this.server.close();
    this.server.closeAllConnections();
  }
}
