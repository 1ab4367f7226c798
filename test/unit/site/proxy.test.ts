// Tests the choice of a proxy. It sends no request.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { proxyFor } from '../../../src/common/os/proxy.ts'

const test = suite('the proxy of the environment')
const proxy = 'http://me:p%40ss@proxy.example:3128'

test('a variable applies only to its scheme', () => {
  const chosen = (env: NodeJS.ProcessEnv) =>
    ['http://s3.example', 'https://s3.example'].map(url => proxyFor(url, env))
  assert.equal(chosen({ HTTP_PROXY: proxy }), [proxy, undefined])
  assert.equal(chosen({ https_proxy: proxy, HTTPS_PROXY: 'other' }), [undefined, proxy])
  assert.equal(chosen({ ALL_PROXY: proxy, HTTP_PROXY: 'no url' }), [undefined, undefined])
  assert.equal(chosen({ HTTP_PROXY: '[::1]:3128' }), ['http://[::1]:3128', undefined])
})

test('NO_PROXY takes names, ports, networks and ranges', () => {
  const servers = ['s3.example', 'a.s3.example:9000', '192.0.2.7:9000', '[2001:db8::7]']
  const [name, below, v4, v6] = servers
  const cases = {
    '*': servers,
    'S3.example': [name, below],
    '.s3.example': [name, below],
    '*.example': [name, below],
    '3.example, example.org': [],
    's3.example:443': [name],
    's3.example:9000 192.0.2.7:9000': [below, v4],
    '192.0.2.7:443,192.0.2.70': [],
    '192.0.2.0/24': [v4],
    '192.0.2.0/30,192.0.2.0/99,192.0.2.0/,,': [],
    '192.0.2.1-192.0.2.7': [v4],
    '192.0.2.8-192.0.2.9': [],
    '192.0.*': [v4],
    '2001:db8:0::7': [v6],
    '2001:db8::/32': [v6],
    '[2001:db8::7]:443': [v6],
    '[2001:db8::7]:80': [],
  }
  for (const [NO_PROXY, direct] of Object.entries(cases)) {
    const env = { HTTPS_PROXY: proxy, NO_PROXY }
    const found = servers.filter(one => !proxyFor(`https://${one}/bucket`, env))
    assert.equal(found, direct, NO_PROXY)
  }
})

test.run()
