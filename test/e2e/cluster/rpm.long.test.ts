// Installs, upgrades and removes the RPM package with its scriptlets, in an overlay of this machine's root.
// No systemd runs there, so the daemon is enabled but not started.
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { buildRpm } from '../../helpers/deb.ts'
import { requireRoot } from '../../helpers/require-root.ts'

requireRoot('Mounting an overlay')
const test = suite('the RPM package')
const dir = mkdtempSync(join(tmpdir(), 'shoal-rpm-'))
let rpm = ''

/** Runs a script in a new overlay, which vanishes with its processes. The package is in `$RPM`. */
function inOverlay(script: string): Promise<string> {
  const enter = `set -e; cd "$0"; mount -t tmpfs none layers; mkdir layers/upper layers/work
    mount -t overlay none -o lowerdir=/,upperdir=layers/upper,workdir=layers/work root
    mount -t proc none root/proc; mount --rbind /sys root/sys; mount -t tmpfs none root/run
    mount -t tmpfs none root/dev; cp -a /dev/null /dev/urandom root/dev
    touch root/shoal.rpm; mount --bind "$1" root/shoal.rpm
    RPM=/shoal.rpm exec chroot root sh -ec "$2" 2>&1`
  return tool('unshare', '--mount', '--pid', '--fork', 'sh', '-c', enter, dir, rpm, script)
}

/** The libraries are installed, but not as RPM packages. */
const install = 'rpm --upgrade --nodeps --force-debian --quiet'

before(test, async () => {
  for (const name of ['layers', 'root']) mkdirSync(join(dir, name))
  rpm = buildRpm(dir)
})
test.after(() => rmSync(dir, { recursive: true, force: true }))

test('it requires only the base system, and has the notices', async () => {
  const required = (await tool('rpm', '-qp', '--requires', rpm)).trim().split('\n')
  const libraries = /^(ld-linux|lib(c|m|dl|pthread|gcc_s|stdc\+\+|atomic)\.so)/
  const base =
    /^(rpmlib\(|rtld\(|\/bin\/(ba)?sh$|\/usr\/(bin\/env|sbin\/groupadd)$|(gawk|grep|gzip|kmod|sed|tar)$)/
  assert.equal(
    required.filter(name => !base.test(name) && !libraries.test(name)),
    [],
  )
  assert.ok(required.some(name => name.startsWith('libc.so.6(GLIBC_')))
  assert.match(await tool('rpm', '-qp', '--licensefiles', rpm), 'THIRD-PARTY-NOTICES')
})

test('the installed program serves a volume', async () => {
  const output = await inOverlay(`${install} $RPM
    getent group shoal; rpm --verify --nodeps shoal
    grep -E '^(aws-lc-sys|zstd-sys|fastify|preact|node-linux-[a-z0-9]+) ' /usr/share/doc/shoal/THIRD-PARTY-NOTICES | cut -d- -f1 | sort -u
    shoal demo up --dir /run/demo --peers 1 --disk-size 256MiB --json > /run/demo.json
    qemu-io -f raw -c 'write -P 5 0 1M' -c 'read -P 5 0 1M' "$(grep -o 'nbd+unix[^"]*' /run/demo.json)"
    shoal demo down --dir /run/demo`)
  assert.match(output, /^shoal:x:\d+:\naws\nfastify .*\nnode\npreact .*\nzstd\n/)
  assert.match(output, 'read 1048576/1048576 bytes')
  assert.not.match(output, 'failed')
})

test('an attached volume prevents the removal but no upgrade, and the peer directory stays', async () => {
  const output = await inOverlay(`${install} $RPM
    mkdir -p /dev/shoal /var/lib/shoal; mknod /dev/shoal/db0 b 7 200
    ${install} --replacepkgs $RPM
    rpm --erase --force-debian shoal && exit 1
    test -x /usr/bin/shoal; rm /dev/shoal/db0
    rpm --erase --force-debian shoal
    test ! -e /usr/lib/shoal; test ! -L /usr/bin/shoal; test -d /var/lib/shoal`)
  assert.match(output, 'the volume db0 is attached on this machine')
})

test.run()
