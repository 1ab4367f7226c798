// A small repository with the layout of this one, for the tests of the runner's cache.
import { execFileSync } from 'node:child_process'
import { appendFileSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import type { Cache, Test } from '../../../scripts/testing/inputs/cache.ts'
import type { Subject } from '../../../scripts/testing/inputs/digests.ts'
import { runLimited } from '../../../scripts/testing/process.ts'
import { failedOne, passedOne, type Result } from '../../../scripts/testing/result.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const importOf = (path: string) => `import '${path}'\n`

const files = {
  '.gitignore': 'node_modules/\n.cache\ndist/\ntools/\n',
  'README.md': '',
  'docs/operating/backup.md': '',
  'docs/operating/disks.md': '',
  'integrations/cinder/driver.py': '',
  'man/shoal.1': '',
  'native/Cargo.lock': 'name = "shoal-store"\nversion = "1.0.0"\n',
  'native/Cargo.toml': '[workspace.package]\nversion = "1.0.0"\n',
  'native/crates/engine/src/lib.rs': '',
  'native/crates/sim/Cargo.toml': 'shoal-engine.workspace = true\nshoal-store.workspace = true',
  'native/crates/store/Cargo.toml': 'shoal-types.workspace = true',
  'native/crates/types/src/lib.rs': '',
  'native/crates/ublk/src/lib.rs': '',
  'node_modules/uvu/index.js': '',
  'scripts/build': '',
  'src/commands/rename.ts': '',
  'test/e2e/backup.test.ts': "readFileSync(join(root, 'docs/operating/backup.md'))",
  'test/e2e/platforms/cinder.long.test.ts': importOf('../../helpers/cli.ts'),
  'test/golden/frames.txt': '',
  'test/helpers/cli.ts': importOf('./sleep.ts'),
  'test/helpers/other.ts': '',
  'test/helpers/sleep.ts': '',
  'test/unit/units.test.ts': '',
  'tools/fio': '',
}

const fileTest = (name: string) => ({ name, subject: { module: `test/${name}` } })

const tests = {
  crash: { name: 'crash store', subject: { crate: 'store' } },
  search: { name: 'search replication', subject: { crate: 'sim' } },
  ublk: { name: 'rust ublk', subject: { crate: 'ublk' } },
  backup: fileTest('e2e/backup.test.ts'),
  cinder: fileTest('e2e/platforms/cinder.long.test.ts'),
  units: fileTest('unit/units.test.ts'),
  tsc: { name: 'style tsc', subject: { tool: 'tsc' } },
} satisfies Record<string, { name: string; subject: Subject }>

/** The times of a result for which they do not matter. */
export const noTime = { ms: 0, cpuMs: 0 }

/** The name of one of the sample's tests. */
export type SampleName = keyof typeof tests

/** All tests of the sample. */
export const sampleNames = Object.keys(tests) as SampleName[]

/** Describes one of the sample's tests. */
export function sampleTest(name: SampleName): Test {
  return { ...tests[name], variant: '', programs: [] }
}

/** Owns a temporary folder. */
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
    return cache.run(test, async () => {
      const limits = { limitMs: hangGuardMs, cwd: this.root }
      const run = await runLimited('sh', ['-c', script], limits)
      return run.code === 0 ? passedOne(test.name, run) : failedOne(test.name, run, run.output)
    })
  }

  remove(): void {
    rmSync(this.root, { recursive: true })
  }
}
