// Prints the licences and copyright notices of everything that a package of Shoal contains: the crates
// in the native parts, the npm packages, and Node.js. It fails on an npm package whose licence
// native/deny.toml does not allow; cargo-deny checks the crates.
import { execFileSync } from 'node:child_process'
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { dirname, join } from 'node:path'
import { parse } from 'smol-toml'
import { packageRoot } from '../../src/common/version.ts'

interface Component {
  name: string
  version: string
  license: string
  /** The component's authors or home page, shown if it has no licence file. */
  origin: string
  dir: string
}

/** The development dependencies that are bundled into the web console. */
const inConsole = ['preact', 'uplot', '@fontsource-variable/inter']
const noticeFile = /^(licen[cs]e|copying|copyright|notice|ofl)(?!.*\.(?:[cm]?js|ts|rs|map|h)$)/i
const read = (...path: string[]) => readFileSync(join(...path), 'utf8')

function rustTool(program: string, ...args: string[]): string {
  const PATH = `${process.env.PATH}:${process.env.CARGO_HOME ?? join(homedir(), '.cargo')}/bin`
  const options = {
    cwd: join(packageRoot, 'native'),
    env: { ...process.env, PATH },
    maxBuffer: 2 ** 28,
  }
  return execFileSync(program, args, options).toString()
}

function crates(): Component[] {
  const tree = [
    'tree',
    '--locked',
    '-p',
    'shoal-binding',
    '-p',
    'shoal-data',
    '-e',
    'normal,no-proc-macro',
    '--prefix',
    'none',
  ]
  const linked = new Set(rustTool('cargo', ...tree).match(/^\S+ v\S+/gm))
  const host = /^host: (.*)/m.exec(rustTool('rustc', '-vV'))![1]!
  const metadata = ['metadata', '--locked', '--format-version=1', '--filter-platform', host]
  const packages: (Component & {
    source: string | null
    manifest_path: string
    authors: string[]
    repository: string | null
  })[] = JSON.parse(rustTool('cargo', ...metadata)).packages
  return packages
    .filter(one => one.source !== null && linked.has(`${one.name} v${one.version}`))
    .map(one => ({
      ...one,
      origin: [...one.authors, one.repository].filter(Boolean).join(', '),
      dir: dirname(one.manifest_path),
    }))
}

function npmPackages(): Component[] {
  const locked: Record<string, { dev?: boolean }> = JSON.parse(
    read(packageRoot, 'package-lock.json'),
  ).packages
  const isShipped = (path: string) =>
    path !== '' && (!locked[path]!.dev || inConsole.includes(path.replace('node_modules/', '')))
  const dirs = Object.keys(locked)
    .filter(isShipped)
    .map(path => join(packageRoot, path))
  return dirs.filter(existsSync).map(dir => {
    const { name, version, license, licenses, author, repository } = JSON.parse(
      read(dir, 'package.json'),
    )
    const origin = [author?.name ?? author, repository?.url ?? repository]
      .filter(Boolean)
      .join(', ')
    return { name, version, license: license ?? licenses?.[0].type ?? 'unknown', origin, dir }
  })
}

function checkLicences(components: Component[]): void {
  const { allow } = parse(read(packageRoot, 'native/deny.toml')).licenses as { allow: string[] }
  const isAllowed = (expression: string) =>
    expression
      .replace(/[()]/g, '')
      .split(' AND ')
      .every(choice => choice.split(' OR ').some(id => allow.includes(id)))
  const refused = components.filter(one => !isAllowed(one.license))
  if (refused.length === 0) return
  for (const { name, license } of refused)
    console.error(
      `error: ${name} has the licence ${license}, which native/deny.toml does not allow`,
    )
  process.exit(1)
}

/** Includes the files of vendored code, such as the C library of a `-sys` crate. */
function noticesIn(dir: string): string[] {
  return readdirSync(dir, { withFileTypes: true }).flatMap(entry => {
    if (entry.isDirectory())
      return /^(node_modules|tests?|examples?)$/.test(entry.name)
        ? []
        : noticesIn(join(dir, entry.name))
    return noticeFile.test(entry.name) ? [read(dir, entry.name).replaceAll('\r', '').trim()] : []
  })
}

const modules = npmPackages()
checkLicences(modules)
const usersByText = new Map<string, Set<string>>()
for (const { name, version, license, origin, dir } of [...crates(), ...modules]) {
  // zstd offers the GPL as an alternative, which Shoal does not use.
  const texts = noticesIn(dir).filter(text => !text.startsWith('GNU GENERAL PUBLIC LICENSE'))
  if (texts.length === 0) texts.push(`This component has no licence file. It is by: ${origin}`)
  for (const text of texts)
    usersByText.set(
      text,
      (usersByText.get(text) ?? new Set()).add(`${name} ${version} (${license})`),
    )
}
const rule = '='.repeat(80)
console.log(`Third-party notices

Shoal contains the components below. Each text follows the components to which it applies.
A component without a licence file is under the standard text of its licence, which is also below.
It also contains the Rust standard library (MIT OR Apache-2.0), by the Rust Project Developers.`)
for (const [text, users] of usersByText)
  console.log(['', rule, ...users, rule, '', text].join('\n'))
