// Tests the loading, layering and validation of the peer configuration.
import { mkdtempSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  type ConfigSources,
  configFiles,
  envName,
  loadConfig,
  readSettings,
} from '../../../src/common/config.ts'
import { configKeys } from '../../../src/common/config-keys.ts'
import { ShoalError } from '../../../src/common/errors.ts'

const config = suite('config')
const dir = mkdtempSync(join(tmpdir(), 'shoal-config-'))

function file(content: string): string {
  const path = join(dir, `${Math.random()}.toml`)
  writeFileSync(path, content)
  return path
}

function failure(sources: ConfigSources): ShoalError {
  try {
    loadConfig(sources)
  } catch (thrown) {
    assert.instance(thrown, ShoalError)
    return thrown as ShoalError
  }
  return assert.unreachable('the configuration was accepted') as never
}

config('every key has a default and a description', () => {
  const loaded = loadConfig({})
  assert.is(loaded['data.memory'], null)
  assert.is(loaded['peer.name'], null)
  assert.is(loaded['reconcile.interval'], 1_000)
  for (const key of Object.values(configKeys)) assert.match(key.doc, /^[A-Z].{10,}\.$/)
})

config('layers defaults < file < environment < flags', () => {
  const path = file('[log]\nlevel = "warn"\n[data]\nio_threads = 2\nmemory = "1GiB"\n')
  const env = { [envName('data.io_threads')]: '3', [envName('data.memory')]: '2GiB' }
  const loaded = loadConfig({ file: path, env, flags: { 'data.memory': '4GiB' } })
  assert.is(loaded['log.level'], 'warn')
  assert.is(loaded['data.io_threads'], 3)
  assert.is(loaded['data.memory'], 4 * 2 ** 30)
})

config('rejects an unknown key and suggests the closest one', () => {
  assert.is(
    failure({ file: file('[data]\nio_thread = 2\n') }).next,
    'did you mean "data.io_threads"?',
  )
  assert.match(failure({ file: file('[daat]\nmemory = "1GiB"\n') }).next ?? '', 'data.memory')
  const tooSmall = failure({ file: file('[data]\nmemory = "63MiB"\n') })
  assert.is(tooSmall.why, '63MiB is not between 64MiB and 1TiB')
  const top = failure({ file: file('memory = "1GiB"\n') })
  assert.match(top.message, 'unknown setting "memory"')
  assert.match(top.next ?? '', 'data.memory')
  const hintFor = (flag: string) => failure({ flags: { [flag]: 1 } }).next
  assert.is(hintFor('name'), 'did you mean "peer.name"?')
  assert.is(hintFor('gossip.sync'), 'did you mean "gossip.sync_interval"?')
  assert.is(hintFor('net.port'), '[net] has: listen, advertise, seek')
  assert.is(hintFor('log'), '[log] has: level, max_size, keep')
  assert.is(hintFor('nothing.of_the_kind'), 'see shoal.toml(5) for all settings')
})

config('accepts IPv4 and IPv6 listen addresses', () => {
  const loaded = loadConfig({
    file: file('[net]\nlisten = "[::]:1"\n[gossip]\nlisten = "10.0.0.1:65535"\n'),
  })
  assert.is(loaded['net.listen'], '[::]:1')
  assert.is(loaded['gossip.listen'], '10.0.0.1:65535')
})

config('a missing file is an error only if it was named explicitly', () => {
  const missing = join(dir, 'missing.toml')
  assert.is(loadConfig({ file: missing })['log.level'], 'info')
  assert.match(failure({ file: missing, isFileRequired: true }).message, `cannot read ${missing}`)
})

config('reports the line and column of a syntax error', () => {
  assert.match(
    failure({ file: file('[data]\nmemory = \n') }).message,
    /^cannot read .*\.toml:2:\d+$/,
  )
})

config('rejects invalid values', () => {
  for (const content of [
    '[data]\nmemory = 5\n',
    '[data]\nmemory = "10GB"\n',
    '[data]\nmemory = "1KiB"\n',
    '[data]\nio_threads = -1\n',
    '[data]\nio_threads = 1.5\n',
    '[data]\nio_threads = "many"\n',
    '[net]\nadvertise = "0.0.0.0:1"\n',
    '[net]\nadvertise = [1]\n',
    '[net]\nadvertise = ["10.0.0.1"]\n',
    '[net]\nadvertise = ["10.0.0.1:0"]\n',
    '[net]\nlisten = "nonsense"\n',
    '[net]\nlisten = "127.0.0.1:99999"\n',
    '[net]\nadvertise = ["0.0.0.0:7440"]\n',
    '[gossip]\nlisten = "::1:7441"\n',
    '[log]\nlevel = "loud"\n',
    '[gossip]\nenabled = "yes"\n',
  ]) {
    assert.is(failure({ file: file(content) }).code, 'config_invalid', content)
  }
  assert.is(failure({ env: { SHOAL_DATA_IO_THREADS: 'x' } }).code, 'config_invalid')
})

config('the loaded configuration is immutable', () => {
  const loaded = loadConfig({})
  assert.throws(() => Object.assign(loaded, { 'log.level': 'debug' }))
})

config('only the system daemon reads /etc/shoal, which overrides the peer directory', () => {
  assert.is(configFiles('/var/lib/shoal', null).systemFile, '/etc/shoal/shoal.toml')
  assert.is(configFiles('/srv/p2', null).systemFile, undefined)
  assert.is(configFiles('/var/lib/shoal', '/srv/own.toml').systemFile, undefined)
  const dir = mkdtempSync(join(tmpdir(), 'shoal-config-'))
  const [file, systemFile] = [join(dir, 'old.toml'), join(dir, 'new.toml')]
  writeFileSync(file, '[peer]\nrack = "old"\nzone = "old"')
  writeFileSync(systemFile, '[peer]\nrack = "new"')
  const loaded = loadConfig({ file, systemFile })
  assert.equal([loaded['peer.rack'], loaded['peer.zone']], ['new', 'old'])
  assert.is(readSettings({ file, systemFile }).find(one => one.value === 'new')?.source, systemFile)
})

config.run()
