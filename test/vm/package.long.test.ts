// Installs the Debian package under systemd as the guide describes (scripts/shoal-package.sh).
import { execFileSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { buildDeb } from '../helpers/deb.ts'
import { requireGuest, root, runInGuest } from './guest.ts'

requireGuest()
const test = suite('the Debian package in a guest')
const dir = mkdtempSync(join(tmpdir(), 'shoal-package-'))
test.after(() => rmSync(dir, { recursive: true }))

/** Returns the commands of the guide's numbered steps, except those for a second peer. */
function guideCommands(): string[] {
  const guide = readFileSync(join(root, 'docs/operating/install.md'), 'utf8')
  const commands = guide.match(/(?<=^ {7})(apt|shoal) .*$/gm) ?? []
  return commands.filter(command => !/^shoal cluster (token|join)/.test(command))
}

test('the package installs, upgrades without a restart, and its volume survives a reboot', () => {
  const packages = join(dir, 'packages')
  mkdirSync(packages)
  buildDeb(packages)
  const download = ['download', '-o', 'APT::Sandbox::User=root', 'udev']
  execFileSync('apt-get', download, { cwd: packages, stdio: 'pipe' })
  assert.match(guideCommands().join('\n'), /^apt install[\s\S]*--disk \/dev\/nvme1n1/)
  writeFileSync(join(packages, 'guide'), `${guideCommands().join('\n')}\n`)
  const devices = [0, 1].map(index => {
    const image = join(dir, `${index}.img`)
    writeFileSync(image, '')
    truncateSync(image, 256 * 2 ** 20)
    return `-drive if=none,id=d${index},format=raw,file=${image} -device nvme,drive=d${index},serial=${index}`
  })
  const options = { devices, limitSeconds: 3_000, memoryMib: 3072 }
  console.log(runInGuest('shoal-package', { SHOAL_VM_PACKAGES: packages }, options))
})

test.run()
