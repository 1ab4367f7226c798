// A small repository with the layout of this one, for the tests of the runner's cache.
import { execFileSync } from 'node:child_process'
import { appendFileSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import type { Cache, Test } from '../../../scripts/testing/inputs/cache.ts'
import type { Subject } from '../../../scripts/testing/inputs/rules.ts'
import { prefixed } from '../../../scripts/testing/process.ts'
import { failedOne, passedOne, type Result } from '../../../scripts/testing/result.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const importOf = (path: string) => `import '${path}'\n`

const files = {
  '.gitignore': 'node_modules/\n.cache\ndist/\ntools/\nlocal.ts\n',
  'README.md': '',
  'bin/shoal': '',
  'docs/operating/backup.md': '',
  'docs/operating/disks.md': '',
  'docs/internals/commands.md': '',
  'native/Cargo.lock': '',
  'native/crates/data/Cargo.toml': 'shoal-engine.workspace = true',
  'native/crates/data/tests/generated.rs': 'check("docs/internals/commands.md");',
  'native/crates/engine/Cargo.toml': '',
  'native/crates/engine/src/lib.rs': '',
  'native/crates/engine/tests/heads.rs': '',
  'native/crates/wire/Cargo.toml': '',
  'native/crates/wire/src/lib.rs': 'include_str!("../../../../test/golden/frames.txt")',
  'node_modules/uvu/index.js': '',
  'package-lock.json': '',
  'scripts/build': '',
  'scripts/testing/tiers.ts': '',
  'src/commands/rename.ts': importOf('../common/units.ts'),
  'src/common/units.ts': "export const hint = 'see docs/operating/disks.md'",
  'test/e2e/backup.test.ts': "readFileSync(join(root, 'docs', 'operating', 'backup.md'))",
  'test/golden/frames.txt': '',
  'test/helpers/cli.ts': "spawn('../../bin/shoal', [join(import.meta.dirname, 'preload.ts')])",
  'test/helpers/preload.ts': importOf('./sleep.ts'),
  'test/helpers/sleep.ts': '',
  'test/unit/cli.test.ts': importOf('../helpers/cli.ts'),
  'test/unit/units.test.ts': importOf('../../src/common/units.ts'),
  'tools/fio': '',
}

const subjects = {
  data: { crate: 'data' },
  engine: { crate: 'engine' },
  wire: { crate: 'wire' },
  backup: { module: 'test/e2e/backup.test.ts' },
  cli: { module: 'test/unit/cli.test.ts' },
  units: { module: 'test/unit/units.test.ts' },
  tsc: { tool: 'tsc' },
} satisfies Record<string, Subject>

/** The name of one of the sample's tests. */
export type SampleName = keyof typeof subjects

/** All tests of the sample. */
export const sampleNames = Object.keys(subjects) as SampleName[]

/** Describes one of the sample's tests. */
export function sampleTest(name: SampleName): Test {
  return { name, subject: subjects[name], variant: '', programs: [] }
}

/** Owns a temporary folder. Its name has a space, which a table of mounts must escape. */
export class SampleCheckout {
  readonly root = mkdtempSync(join(tmpdir(), 'shoal checkout-'))
  /** An environment whose only installed program is `tools/fio`. */
  readonly env = { PATH: join(this.root, 'tools') }

  constructor() {
    for (const [path, text] of Object.entries(files)) this.write(path, text)
    execFileSync('git', ['init', '--quiet'], { cwd: this.root })
  }

  /** Creates or replaces a file. */
  write(path: string, text: string): void {
    mkdirSync(dirname(join(this.root, path)), { recursive: true })
    writeFileSync(join(this.root, path), text)
  }

  /** Appends a line to a file, which it creates if necessary. */
  change(path: string, line = ''): void {
    appendFileSync(join(this.root, path), `\n${line}`)
  }

  /** Runs a shell script as the test, which passes if the script succeeds. */
  run(cache: Cache, test: Test, script = 'true'): Promise<Result> {
    return cache.run(test, async prefix => {
      const limits = { limitMs: hangGuardMs, cwd: this.root }
      const { code, ms, output } = await prefixed(prefix)('sh', ['-c', script], limits)
      return code === 0 ? passedOne(test.name, ms) : failedOne(test.name, ms, output)
    })
  }

  remove(): void {
    rmSync(this.root, { recursive: true })
  }
}
