// The inputs of a test that lie outside the repository: the environment, the installed programs and
// packages, and the kernel. Size and time identify their files, because reading them would take long.
import { spawnSync } from 'node:child_process'
import { readdirSync, statSync } from 'node:fs'
import { availableParallelism, homedir, release } from 'node:os'
import { join } from 'node:path'
import { digestOf } from './tree.ts'

/** The variables that describe the terminal session. */
const ofSession = /^(_|PWD|OLDPWD|SHLVL|EDITOR|WINDOWID|STY|(SSH|TMUX|XDG_SESSION)(_.*)?)$/
/** The variables that npm sets for a script, except those that lead to the registry. */
const ofNpm = /^(INIT_CWD|NODE|COLOR|npm_(?!config_(registry|(https_)?proxy|cafile)).*)$/

/** The runner sets this variable for the short form of a test, and no other run may inherit it. */
const ofRunner = /^TEST_SIZE$/

/** These change when a package or a library is installed. */
const packageDatabases = [
  '/var/lib/dpkg/status',
  '/var/lib/rpm/rpmdb.sqlite',
  '/var/lib/pacman/local',
  '/etc/ld.so.cache',
]

/**
 * Returns the environment of the tests. It is the same for `npm test` and `scripts/test`, and in every
 * terminal. The variables that differ are removed and not merely ignored, so no test can depend on them.
 */
export function testEnvironment(root: string, env: NodeJS.ProcessEnv): NodeJS.ProcessEnv {
  const removed = [ofSession, ofNpm, ofRunner]
  const kept = Object.entries(env).filter(([name]) => !removed.some(one => one.test(name)))
  const own = (env.PATH ?? '').split(':').filter(dir => !dir.includes('/node_modules/'))
  const dirs = new Set([join(root, 'node_modules/.bin'), ...own, join(cargoHome(env), 'bin')])
  return { ...Object.fromEntries(kept), PATH: [...dirs].join(':') }
}

/** Digests what the tests of the checkout `root` use on this machine, when they run with `env`. */
export function machineDigest(root: string, env: NodeJS.ProcessEnv): string {
  const rustc = spawnSync('rustc', ['-vV'], { cwd: root, env, encoding: 'utf8' }).stdout
  const programs = (env.PATH ?? '').split(':').flatMap(dir => entriesOf(dir))
  // The folders that begin with a dot hold the caches of the tools.
  const packages = entriesOf(join(root, 'node_modules')).filter(path => !/\/\.[^/]*$/.test(path))
  const settings = join(cargoHome(env), 'config.toml')
  return digestOf([
    JSON.stringify([process.version, process.arch, release(), availableParallelism()]),
    JSON.stringify([root, process.getuid?.(), rustc, Object.entries(env).sort()]),
    filesDigest([...programs, ...packageDatabases, settings]),
    filesDigest(packages.flatMap(dir => entriesOf(dir, true))),
  ])
}

/** Digests the sizes and the modification times of files, which may be missing. */
export function filesDigest(paths: readonly string[]): string {
  return digestOf(
    paths.toSorted().map(path => {
      try {
        const { size, mtimeMs } = statSync(path)
        return `${path} ${size} ${mtimeMs}`
      } catch {
        return path
      }
    }),
  )
}

function cargoHome(env: NodeJS.ProcessEnv): string {
  return env.CARGO_HOME ?? join(homedir(), '.cargo')
}

/** Returns nothing for a folder that is missing or unreadable. */
function entriesOf(dir: string, recursive = false): string[] {
  try {
    const entries = readdirSync(dir, { recursive, withFileTypes: true })
    return entries.map(entry => `${entry.parentPath}/${entry.name}`).sort()
  } catch {
    return []
  }
}
