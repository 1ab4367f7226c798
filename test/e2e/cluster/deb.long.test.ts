// Unpacks the Debian package, and checks that its program serves a volume and that each shell
// completes with its script.
import { existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { tool, type UpResult } from '../../helpers/cluster/demo-cluster.ts'
import { buildDeb } from '../../helpers/deb.ts'
import { installedProgram } from '../../helpers/debian.ts'

const test = suite('the Debian package')
const dir = mkdtempSync(join(tmpdir(), 'shoal-deb-'))
const share = join(dir, 'usr/share')
const demo = (...args: string[]) =>
  tool('shoal', 'demo', ...args, '--dir', join(dir, 'demo'), '--json')
let up: UpResult

before(test, async () => {
  for (const name of ['zsh', 'fish', 'curl']) installedProgram(name, `/usr/bin/${name}`)
  await tool('dpkg', '-x', buildDeb(dir), dir)
  process.env.PATH = `${join(dir, 'usr/bin')}:${process.env.PATH}`
  up = JSON.parse(await demo('up', '--disk-size', '256MiB'))
  process.env.SHOAL_SERVER = up.peers[0]!.server
})
test.after(async () => {
  await demo('down')
  rmSync(dir, { recursive: true, force: true })
})

test('the packaged program serves a volume, the remote API and the console', async () => {
  await tool(
    'qemu-io',
    '-f',
    'raw',
    '-c',
    'write -P 5 0 1M',
    '-c',
    'read -P 5 0 1M',
    up.volume!.uri,
  )
  assert.match(await tool('shoal', 'disk', 'show', '1', '--peer', 'p2'), /^health +unknown/m)
  const { url, ca_file } = up.peers[0]!
  assert.match(await tool('curl', '-sSf', '--cacert', ca_file, url), '<script')
  for (const page of ['man1/shoal.1.gz', 'man5/shoal.toml.5.gz'])
    assert.ok(existsSync(join(share, 'man', page)), page)
  assert.ok(existsSync(join(share, 'doc/shoal/THIRD-PARTY-NOTICES')))
  const guide = readFileSync(join(share, 'doc/shoal/docs/operating/shares.md'), 'utf8')
  assert.not.match(guide, '](../../test/')
})

/** Each script prints what the shell offers for the line in $1. */
const shells = {
  bash: `. ${share}/bash-completion/completions/shoal
    COMP_LINE=$1 COMP_POINT=\${#1}; _shoal shoal; echo "\${COMPREPLY[@]}"`,
  fish: `source ${share}/fish/vendor_completions.d/shoal.fish; complete -C $argv[-1]`,
  // zsh completes only on a terminal.
  zsh: `zmodload zsh/zpty; zpty shell zsh -f
    zpty -w shell 'fpath=(${share}/zsh/vendor-completions $fpath); autoload compinit; compinit -uD'
    zpty -w shell 'shoal() { [[ $1 = __complete ]] && command shoal "$@" || echo "ran: $*" end }'
    zpty -w shell "$1"$'\\t'
    zpty -r shell output '*ran: [a-z]* end*'; echo "\${output##*ran: }"`,
}

for (const [shell, script] of Object.entries(shells)) {
  test(`${shell} completes commands and names`, async () => {
    const offered = (line: string) => tool(shell, '-c', script, shell, line)
    assert.match(await offered('shoal volume resi'), /\bresize\b/)
    assert.match(await offered('shoal attach '), /\bdemo\b/)
    assert.match(await offered('shoal volume create db --policy d'), /\bdefault\b/)
  })
}

test.run()
