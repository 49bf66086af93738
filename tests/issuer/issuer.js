// An OpenID Connect issuer for tests, made of npm's oidc-provider: `node issuer.js CERTIFICATE KEY`.
//
// Prints its address when it listens, and ends with its standard input. Each line there is a command, answered by one line:
//   rotate    signs with a new key from now on; the answer is that key's id. Older keys stay in the key set, as long as their tokens live.
//   fetches   how often the key set has been asked for.
//   site ORIGIN BACKCHANNEL   adds the client `shop` for logins at this origin; see `login.js`.
//   introspections   how often it has been asked about a token.
//   refreshes how often a refresh token has been sent.
import { generateKeyPairSync } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:https';
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';
import { forLogins } from './login.js';

// oidc-provider prints its notices there, and standard output is for the answers.
console.info = console.error;

// `import` alone does not look into the folders of NODE_PATH.
const { Provider, errors } = await import(createRequire(import.meta.url).resolve('oidc-provider'));

const EXCHANGE = 'urn:ietf:params:oauth:grant-type:token-exchange';

const configuration = {
  clients: [
    {
      client_id: 'robot',
      client_secret: 'secret of the robot',
      token_endpoint_auth_method: 'client_secret_post',
      grant_types: ['client_credentials', EXCHANGE],
      response_types: [],
      redirect_uris: [],
    },
    {
      client_id: 'oauth2-proxy',
      client_secret: 'secret of oauth2-proxy',
      // Its callback may then be on any port of loopback.
      application_type: 'native',
      redirect_uris: ['http://127.0.0.1/oauth2/callback'],
    },
  ],
  claims: { openid: ['sub'], email: ['email', 'email_verified'] },
  // Any name can log in, with any password.
  findAccount: (_context, name) => ({
    accountId: name,
    claims: () => ({ sub: name, email: `${name}@shop.test`, email_verified: true }),
  }),
  features: {
    clientCredentials: { enabled: true },
    devInteractions: { enabled: true },
    introspection: { enabled: true },
    revocation: { enabled: true },
    resourceIndicators: {
      enabled: true,
      // Tokens for a resource have it as their audience, and are JWTs unless it begins with `urn:opaque`.
      getResourceServerInfo: (_context, resource) => ({
        scope: 'orders',
        audience: resource,
        accessTokenFormat: resource.startsWith('urn:opaque') ? 'opaque' : 'jwt',
        accessTokenTTL: 600,
      }),
    },
  },
};

const [certificate, key] = process.argv.slice(2).map((file) => readFileSync(file));
const keys = [];
let issuer;
let answer;
let fetches = 0;
let refreshes = 0;
let introspections = 0;

async function exchange(context) {
  const { provider, client, params } = context.oidc;
  if (!(await provider.ClientCredentials.find(params.subject_token))) throw new errors.InvalidRequest('unknown token');
  const token = new provider.ClientCredentials({ client, aud: params.audience });
  context.body = { access_token: await token.save(), token_type: 'Bearer', issued_token_type: params.subject_token_type, expires_in: 600 };
}

function site(origin, backchannel) {
  const provider = new Provider(issuer, { ...configuration, ...forLogins(origin, backchannel), jwks: { keys } });
  for (const event of ['grant.success', 'grant.error']) {
    provider.on(event, (context) => (refreshes += Number(context.oidc.params?.grant_type === 'refresh_token')));
  }
  answer = provider.callback();
  return origin;
}

// oidc-provider reads its keys once, so that new ones need a new provider.
function rotate() {
  const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 });
  const kid = `key-${keys.length + 1}`;
  // The first one signs.
  keys.unshift({ ...privateKey.export({ format: 'jwk' }), kid, alg: 'RS256', use: 'sig' });
  const provider = new Provider(issuer, { ...configuration, jwks: { keys } });
  provider.registerGrantType(EXCHANGE, exchange, ['subject_token', 'subject_token_type', 'audience']);
  answer = provider.callback();
  return kid;
}

const server = createServer({ cert: certificate, key }, (request, response) => {
  if (request.url === '/jwks') {
    fetches += 1;
  }
  introspections += Number(request.url === '/token/introspection');
  // Its pages would load a font from the internet.
  response.setHeader('content-security-policy', "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'");
  return answer(request, response);
});

server.listen(0, '127.0.0.1', () => {
  issuer = `https://127.0.0.1:${server.address().port}`;
  rotate();
  console.log(`127.0.0.1:${server.address().port}`);
  const commands = { rotate, site, fetches: () => fetches, refreshes: () => refreshes, introspections: () => introspections };
  createInterface({ input: process.stdin })
    .on('line', (line) => {
      const [command, ...words] = line.split(' ');
      console.log(`${commands[command](...words)}`);
    })
    .on('close', () => process.exit());
});
