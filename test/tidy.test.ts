// Checks the conventions of the repository that no compiler or linter checks.

import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  endpointTablePath,
  openApiPath,
  renderEndpointTable,
  renderOpenApi,
} from '../scripts/endpoint-table.ts'
import { manPages } from '../scripts/man-pages/pages.ts'
import { referencePages } from '../scripts/reference/pages.ts'
import { staticFault } from '../scripts/testing/uvu-file.ts'
import { routes } from '../src/api/contract.ts'
import { loadCommands } from '../src/cli/main.ts'
import { healthCodes } from '../src/common/health-codes.ts'
import { mutants } from '../src/common/mutants.ts'
import { allCommands, ofDataSimulator, rare, unsimulated } from './sim/commands.ts'
import { circles } from './tidy/circles.ts'
import { forbidden, importsOf } from './tidy/imports.ts'
import { brokenCitations, brokenLinks } from './tidy/links.ts'
import { countRustFields, countRustMethods, countTypescriptMethods } from './tidy/methods.ts'
import { productModules, RustNames } from './tidy/rust-modules.ts'
import { measureFunctions, root, sourceFiles } from './tidy/sources.ts'
import { invalidCommands } from './tidy/suggested-commands.ts'
import { synchronousCallFaults } from './tidy/synchronous-calls.ts'
import { repeatedSchemas } from './tidy/views.ts'

const fileLinesMax = 800
/** This table has one row per cluster command and no logic, so it may be of any length. */
const commandTable = 'native/crates/state/src/command.rs'
const functionLinesMax = 70
/** At most `longFunctionShareMax` of all functions may be longer than this. */
const functionLinesUsual = 40
const longFunctionShareMax = 0.05
const methodsMax = 100
const fieldsMax = 25
/** The type that may exceed the limit on fields, because they are the tables of a stored format. */
const clusterState = 'native/crates/state/src/cluster.rs#ClusterState'
const tidy = suite('tidy')

const typescript = sourceFiles(/^(src|scripts|test)\/.*\.tsx?$/)
const product = typescript.filter(file => file.path.startsWith('src/'))
const rust = sourceFiles(/^native\/crates\/.*\.rs$/)
const rustModules = productModules(rust)
const documents = sourceFiles(/\.md$/)

function none(faults: string[]): void {
  assert.is(faults.join('\n'), '')
}

/** Turns texts by path into source files. */
function filesOf(texts: Record<string, string[]>) {
  return Object.entries(texts).map(([path, lines]) => ({ path, lines, text: lines.join('\n') }))
}

function rustImports(modules: typeof rustModules) {
  const names = new RustNames(modules)
  return modules.flatMap(module => names.importsOf(module))
}

tidy('imports run one way', () => {
  none(product.flatMap(importsOf).flatMap(one => forbidden(one) ?? []))
})

tidy('a forbidden import is detected', () => {
  const wrong = { from: 'src/placement/plan.ts', to: 'src/data/state.ts' }
  assert.match(forbidden(wrong) ?? '', 'placement may import common')
  assert.match(forbidden({ from: 'src/new/x.ts', to: 'src/data/state.ts' }) ?? '', 'not listed')
  assert.is(forbidden({ from: 'src/cli/main.ts', to: 'src/common/errors.ts' }), undefined)
})

tidy("no synchronous file call runs on the daemon's main thread", () => {
  none(synchronousCallFaults(product))
})

tidy('a synchronous call is detected in any module that the daemon loads', () => {
  const from = (path: string) => `from '${path}'`
  const faultsWith = (line: string, kind = '') =>
    synchronousCallFaults(
      filesOf({
        'src/daemon/main.ts': [`import ${kind}{ A } ${from('../a.ts')}`],
        'src/a.ts': [`import { b } ${from('./b.ts')}`],
        'src/b.ts': [line],
      }),
    ).length
  assert.is(faultsWith("import { constants, rmSync } from 'node:fs'"), 1)
  assert.is(faultsWith("import * as fs from 'node:fs'"), 1)
  assert.is(faultsWith(`import { readTextFile } ${from('./input.ts')}`), 1)
  assert.is(faultsWith("import { constants } from 'node:fs'"), 0)
  assert.is(faultsWith("import { rmSync } from 'node:fs'", 'type '), 0)
})

tidy('folders form no import circle', () => {
  none(circles([...product.flatMap(importsOf), ...rustImports(rustModules)]))
})

tidy('a circle is detected, also through a re-export, but not through a test', () => {
  const circlesWith = (lines: string[]) => {
    const files = filesOf({
      'native/crates/x/src/lib.rs': ['pub use a::{inner::{Deep as Exported}, Other};'],
      'native/crates/x/src/a/mod.rs': [],
      'native/crates/x/src/a/inner.rs': ['fn f() { super::super::b::g() }'],
      'native/crates/x/src/b/mod.rs': ['use crate::{', '    c::{self, C},', '};'],
      'native/crates/x/src/c/mod.rs': lines,
      'native/crates/x/src/c/checks.rs': ['use crate::a::Other;'],
    })
    return circles(rustImports(productModules(files))).length
  }
  const testModule = ['#[cfg(test)]', 'mod checks;']
  assert.is(circlesWith([...testModule, '// See crate::a.']), 0)
  assert.is(circlesWith(['mod checks;']), 3)
  assert.is(circlesWith([...testModule, 'use crate::Exported;']), 3)
  const there = { from: 'src/services/volume/a/x.ts', to: 'src/services/volume/b/c/y.ts' }
  assert.is(circles([there, { from: there.to, to: 'src/services/volume/z.ts' }]).length, 0)
  assert.is(circles([there, { from: there.to, to: there.from }]).length, 2)
})

tidy('no interface of a service repeats the schema of a reply', () => {
  const services = product.filter(file => /^src\/(services|state|disk|ublk)\//.test(file.path))
  const replies = Object.values(routes).map(route => route.reply)
  none(repeatedSchemas(services, replies))
})

tidy('a repeated schema is detected, also within an array', () => {
  const reply = { type: 'array', items: { type: 'object', properties: { a: {}, b: {}, c: {} } } }
  const repeats = (last: string) => {
    const lines = ['export interface X {', '  b: { d: 1 }', '  a?: 1', `  ${last}: 1`, '}']
    return repeatedSchemas(filesOf({ 'x.ts': lines }), [reply]).length
  }
  assert.equal([repeats('c'), repeats('d')], [1, 0])
})

tidy('no type has too many methods', () => {
  const counts = [...countRustMethods(rustModules), ...countTypescriptMethods(typescript)]
  none(
    counts
      .filter(([, count]) => count > methodsMax)
      .map(([key, count]) => `${key} has ${count} methods: split it by responsibility`),
  )
})

tidy('no type with private state has too many fields', () => {
  none(
    [...countRustFields(rustModules)]
      .filter(([key, count]) => count > fieldsMax && key !== clusterState)
      .map(([key, count]) => `${key} has ${count} fields: group them into types of their own`),
  )
  const struct = (name: string, field: string) => [`pub struct ${name}<T> {`, field, field, '}']
  const crate = filesOf({
    'native/crates/x/src/a.rs': [
      ...struct('Record', '    pub a: T,'),
      ...struct('Owner', '    pub(super) a: Vec<T>,'),
    ],
  })
  assert.equal([...countRustFields(productModules(crate))], [['native/crates/x/src/a.rs#Owner', 2]])
})

tidy("the simulator's checkers only read the simulated world", () => {
  const checkers = rustModules.filter(one => one.crate === 'sim' && one.segments[0] === 'checks')
  assert.ok(checkers.length > 0)
  none(
    checkers
      .filter(one => /&(?:'\w+ )?mut Context\b/.test(one.text))
      .map(one => `${one.path} takes &mut Context: act in the caller, and pass what it found`),
  )
})

tidy('methods are counted across files, with the functions that stand in for them', () => {
  const block = (head: string) => [`${head} {`, '    pub(crate) fn a(&self) {}', '}']
  const crate = filesOf({
    'native/crates/x/src/big.rs': ['pub struct Big<T>(T);', ...block('impl<T: Fn() -> u8> Big<T>')],
    'native/crates/x/src/more.rs': [
      'use crate::big::Big;',
      ...block('impl<T> From<u8> for Big<T>'),
      "pub fn b<'a>(\n    big: &'a mut Big<u8>,\n) {}",
      'fn c(first: u8, big: &Big<u8>) {}',
      '#[cfg(test)]',
      ...block('impl Big<u8>'),
    ],
    'native/crates/x/src/other.rs': ['struct Big;', ...block('impl Big')],
  })
  assert.equal([...countRustMethods(productModules(crate)).values()], [3, 1])
  const members = ['  #size = 0', '  async #a() {}', '  get b() {}', '  readonly c = () => 1']
  const sources = filesOf({
    'src/big.ts': ['export class Big {', ...members, '}'],
    'src/more.ts': [`import type { Big } from '${'./big.ts'}'`, 'export function d(big: Big) {}'],
  })
  assert.equal([...countTypescriptMethods(sources)], [['src/big.ts#Big', 4]])
})

tidy('files and functions stay within their line limits', () => {
  const files = [...typescript, ...rust].filter(file => !file.path.includes('/generated/'))
  none(
    files
      .filter(file => file.path !== commandTable)
      .filter(file => file.lines.length - 1 > fileLinesMax)
      .map(file => `${file.path} has more than ${fileLinesMax} lines`),
  )
  none(
    files
      .flatMap(measureFunctions)
      .filter(({ lines }) => lines > functionLinesMax)
      .map(({ key }) => `${key} has more than ${functionLinesMax} lines`),
  )
})

tidy('most functions are short', () => {
  const files = [...typescript, ...rust]
  const functions = files.flatMap(measureFunctions).map(one => one.lines)
  const share = (lengths: number[], usual: number) =>
    lengths.filter(lines => lines > usual).length / lengths.length
  assert.ok(share(functions, functionLinesUsual) <= longFunctionShareMax)
})

tidy('functions are measured', () => {
  const text = [
    'fn a() {',
    '    1',
    '}',
    'pub(crate) async fn b(',
    '    x: u8,',
    ') {',
    '}',
    'fn c();',
  ]
  const measured = measureFunctions({ path: 'x.rs', text: '', lines: text })
  assert.equal(measured, [
    { key: 'x.rs#a', lines: 3 },
    { key: 'x.rs#b', lines: 4 },
  ])
  const own = measureFunctions(product.find(file => file.path === 'src/common/units.ts')!)
  assert.ok(own.some(one => one.key.endsWith('#parseSize') && one.lines > 10))
})

tidy('no line is much longer than the 100 columns of the formatter', () => {
  const tooLong = typescript.flatMap(file =>
    file.lines.flatMap((line, index) =>
      line.length > 110 && !/https?:\/\/|['`"]|^import /.test(line)
        ? [`${file.path}:${index + 1}`]
        : [],
    ),
  )
  none(tooLong)
})

tidy('Rust conditions and assignments are written plainly', () => {
  const rules: [RegExp, string][] = [
    // A filter on a range is an ordinary use of an iterator.
    [/(?<!\.\.[^()]*\)\s*)\.filter\(\|_\|/g, 'use `if` instead of a filter that ignores its value'],
    [/^ +(true|false)( if .*)? =>/gm, 'use `if` instead of a match on a boolean'],
    [/^ +\(.*,.*\) =\s+(\(|Default::)/gm, 'assign each value in a statement of its own'],
  ]
  const lineOf = (text: string, index: number) => text.slice(0, index).split('\n').length
  none(
    rust.flatMap(({ path, text }) =>
      rules.flatMap(([pattern, advice]) =>
        [...text.matchAll(pattern)].map(({ index }) => `${path}:${lineOf(text, index)}: ${advice}`),
      ),
    ),
  )
})

tidy('crates that are tested without debug assertions have none, and no unsafe code', () => {
  const manifest = readFileSync(join(root, 'native/Cargo.toml'), 'utf8')
  const rows = [...manifest.matchAll(/^shoal-(\w+) = .*debug-assertions = false/gm)]
  const sources = rows.flatMap(([, crate]) =>
    rust.filter(({ path }) => path.startsWith(`native/crates/${crate}/src/`)),
  )
  assert.ok(sources.length > 0)
  none(
    sources
      .filter(({ text }) => /\bdebug_assert|\bunsafe (\{|fn|impl)/.test(text))
      .map(({ path }) => `${path}: use \`invariant!\`, and keep unsafe code in another crate`),
  )
})

tidy('only src/common reads the clock, sets timers or draws random numbers', () => {
  const banned =
    /\b(Date\.now|new Date\(\)|Math\.random|(?<!socket\.)setTimeout|setInterval|performance\.now)\b/
  const allowed = ['src/common/clock.ts', 'src/common/random.ts']
  none(
    product
      .filter(file => !allowed.includes(file.path) && !file.path.startsWith('src/clients/web/'))
      .flatMap(file =>
        file.lines.flatMap((line, index) =>
          banned.test(line.replace(/\/\/.*/, '')) ? [`${file.path}:${index + 1}: ${line}`] : [],
        ),
      ),
  )
})

tidy('input is decoded, keys are trimmed and programs are found in one place each', () => {
  const rules: [RegExp, RegExp, string][] = [
    [/new TextDecoder/, /^src\/(common\/text\/decode|gossip\/|clients\/web\/)/, 'use decodeText'],
    [
      /\b(readFile|readFlagFile|(read|load)TextFile)\((?!.*'utf8').*\)\.trim\(/,
      /^$/,
      "read it as a 'key'",
    ],
    [
      /\bsbin\b(?!\/nologin)|env\.PATH\}/,
      /^src\/common\/os\/program-path/,
      'bin/with-node sets the PATH',
    ],
  ]
  none(
    rules.flatMap(([pattern, owner, advice]) =>
      product
        .filter(({ path, text }) => pattern.test(text) && !owner.test(path))
        .map(({ path }) => `${path}: ${advice}`),
    ),
  )
  // These modules read the CLI's own files.
  const own = /^src\/(cli\/(main|manifest-cache|saved-tokens)|commands\/completion)\.ts/
  none(
    product
      .filter(({ path }) => /^src\/(cli|commands)\//.test(path) && !own.test(path))
      .filter(({ text }) => /\breadFile(Sync)?\(/.test(text))
      .map(({ path }) => `${path}: use readTextFile, which bounds and decodes its input`),
  )
})

tidy('only src/native.ts loads the addon, and only src/gossip imports libp2p', () => {
  none(
    product
      .filter(file => file.path !== 'src/native.ts' && /shoal\.node/.test(file.text))
      .map(file => `${file.path} names the addon`),
  )
  none(
    product
      .filter(file => !file.path.startsWith('src/gossip/') && /from '@?libp2p/.test(file.text))
      .map(file => `${file.path} names libp2p`),
  )
})

tidy(
  'each mutant of the control plane is a statement of its own, which only a test can activate',
  () => {
    const lines = product
      .filter(file => file.path !== 'src/common/mutants.ts')
      .flatMap(file => file.lines.filter(line => /\bmutant\(|activateMutant/.test(line)))
    const calls = lines.map(line => /^ +if \(mutant\(([^()]+)\)\)( |$)/.exec(line)?.[1])
    const names = calls.flatMap((call, at) => call?.match(/(?<=')\w+(?=')/g) ?? lines[at]!)
    assert.equal([...new Set(names)].sort(), Object.keys(mutants).sort())
  },
)

tidy("the listed commands exist, and those of the data plane's simulator are in its code", () => {
  const all = allCommands()
  const listed = [...rare, ...ofDataSimulator, ...Object.values(unsimulated).flat()]
  none(listed.filter((type, at) => !all.has(type) || listed.indexOf(type) < at))
  const code = rust
    .filter(({ path }) => /crates\/(sim|local|meta)\/src/.test(path) && !path.includes('tests'))
    .map(file => file.lines.join('\n').split('mod tests {')[0])
    .join()
  none(ofDataSimulator.filter(type => !code.includes(`Command::${all.get(type)} {`)))
  const simulator = rust
    .filter(({ path }) => path.includes('crates/sim/src'))
    .flatMap(file => file.lines)
    .join()
  const excused = Object.values(unsimulated).flat()
  none(excused.filter(type => simulator.includes(`Command::${all.get(type)} {`)))
})

tidy('type names avoid the terms that the glossary excludes', () => {
  const declared = /^(?:export )?(?:abstract )?(?:class|interface|type|enum) (\w+)/
  const isNot = /(?:^|[a-z])(Osd|Lun|Primary|Quorum|Arbiter|Pool|Manager|Helper|Util)(?![a-z])/
  none(
    product.flatMap(file =>
      file.lines.flatMap(line => {
        const name = declared.exec(line)?.[1]
        const isBad = name !== undefined && (isNot.test(name) || /^I[A-Z][a-z]/.test(name))
        return isBad ? [`${file.path}: ${name}`] : []
      }),
    ),
  )
})

tidy('every source file is used', () => {
  const used = new Set(typescript.flatMap(importsOf).map(one => one.to))
  // The entry points that bin/, an import and the console's page start.
  const entries = ['src/cli/main.ts', 'src/images/reader-main.ts', 'src/clients/web/main.tsx']
  none(
    product
      .filter(file => !used.has(file.path) && !file.path.startsWith('src/commands/'))
      .filter(file => !entries.includes(file.path))
      .map(file => `${file.path} is imported by nothing`),
  )
})

tidy('a test of npm test has no time limit of its own for a condition', () => {
  none(
    typescript
      .filter(file => /^test\/.*(?<!\.long|\.timed)\.test\.ts$/.test(file.path))
      .filter(file => /\b(poll|retry|within)\(\s*\d/.test(file.text))
      .map(file => `${file.path}: wait for up to hangGuardMs`),
  )
})

tidy('every test file runs all of its tests', () => {
  none(
    typescript
      .filter(file => file.path.endsWith('.test.ts') && !file.path.includes('/testing/'))
      .flatMap(file => {
        const fault = staticFault(file.text)
        return fault ? [`${file.path}: ${fault}`] : []
      }),
  )
})

tidy('every document has one title and no broken link', () => {
  none(
    documents.flatMap(file => {
      const prose = file.text.replace(/^(```|~~~)[\s\S]*?^\1/gm, '')
      const titles = prose.match(/^# .+$/gm) ?? []
      return titles.length === 1 ? [] : [`${file.path} has ${titles.length} titles`]
    }),
  )
  none(brokenLinks(documents))
})

tidy('every document that the code cites exists', () => {
  none(brokenCitations([...typescript, ...rust, ...sourceFiles(/^(integrations|monitoring)\//)]))
})

tidy('every metric is documented, and the alerts and the dashboard use no others', () => {
  const names = (files: { text: string }[], pattern: RegExp) =>
    new Set(files.flatMap(file => file.text.match(pattern) ?? []))
  const runtime = rust.filter(file => file.path.startsWith('native/crates/runtime/src/'))
  const control = product.filter(file => /^src\/(daemon|drivers\/csi)\//.test(file.path))
  const served = [...names(control, /\bshoal_\w+/g), ...names(runtime, /(?<=")shoal_\w+(?=")/g)]
  const guide = documents.filter(file => /\/(metrics|monitoring|kubernetes)\.md/.test(file.path))
  const documented = names(guide, /(?<=^\|.*`)shoal_\w+/gm)
  none(served.filter(name => !documented.has(name)).map(name => `${name} is not documented`))
  const used = names([...guide, ...product, ...sourceFiles(/^monitoring\//)], /\bshoal_[a-z]\w*/g)
  const exists = (name: string) => served.includes(name.replace(/_(bucket|count|sum)$/, ''))
  none([...used].filter(name => !exists(name)).map(name => `there is no metric ${name}`))
})

tidy('the catalog has one entry for each health code, and no others', () => {
  // Outside the files that create findings, only a code that follows `health` is a health code.
  // One with a subject is that of an event.
  const patternFor = (text: string) =>
    /(common\/finding|health-source)\.ts'/.test(text)
      ? /(?<=(?:code: |\bwarn\(\s*)')\w+(?='(?!, subject))/g
      : /(?<=health: '\w+'(?: as const)?,\s+code: ')\w+/g
  const raised = product.flatMap(file => file.text.match(patternFor(file.text)) ?? [])
  assert.equal(healthCodes, [...new Set(raised)].sort(), 'update src/common/health-catalog.ts')
})

tidy('the committed reference pages match the code', () => {
  for (const [path, text] of referencePages())
    assert.is(readFileSync(join(root, path), 'utf8'), text, `${path}: run npm run man`)
})

tidy('no source file contains a marker of unfinished work', () => {
  const later = /\b(TODO|FIXME|XXX|unimplemented!|todo!)\b/
  none(
    [...typescript, ...rust]
      .filter(file => file.path !== 'test/tidy.test.ts')
      .flatMap(file =>
        file.lines.flatMap((line, index) =>
          later.test(line) ? [`${file.path}:${index + 1}`] : [],
        ),
      ),
  )
})

tidy('the committed endpoint table and OpenAPI document match the routes', async () => {
  assert.ok(readFileSync(openApiPath, 'utf8') === (await renderOpenApi()), 'run npm run fix')
  assert.is(readFileSync(endpointTablePath, 'utf8'), renderEndpointTable(), 'run npm run fix')
})

tidy('the committed man pages match the commands', async () => {
  const pages = await manPages(root)
  const names = [...pages.keys()].sort()
  assert.equal(readdirSync(join(root, 'man')).sort(), names)
  const { man } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
  assert.equal(
    man,
    names.map(name => `man/${name}`),
    'npm links what is listed: run npm run man',
  )
  for (const [name, text] of pages)
    assert.is(readFileSync(join(root, 'man', name), 'utf8'), text, `${name}: run npm run man`)
})

tidy('every command that a message suggests is valid', async () => {
  const { commands } = await loadCommands(root, 'source')
  // The hints for the words of other systems name commands without their arguments.
  const sources = product.filter(file => !/generated|tests|foreign-words/.test(file.path))
  none(sources.flatMap(file => invalidCommands(file, commands)))
  const wrong = ['disk grow 1', 'disk drain', 'disk list --all', 'volume create db']
  const text = wrong.map(command => `'try: shoal ${command}'`).join('\n')
  assert.is(invalidCommands({ path: 'x.ts', text, lines: [] }, commands).length, wrong.length)
})

tidy(
  'the help lists at most 30 commands for snapshots, schedules, backups and mirrors',
  async () => {
    const { commands } = await loadCommands(root, 'source')
    const listed = commands.filter(
      one => !one.hidden && /^(snapshot|schedule|backup|mirror|remote):/.test(one.id),
    )
    assert.ok(
      listed.length <= 30,
      `${listed.length} commands: merge some, and hide the older names`,
    )
  },
)

tidy('every command that creates or deletes an object can be repeated', async () => {
  const { commands } = await loadCommands(root, 'source')
  // A repetition of these changes nothing anyway, or is meant to create another object.
  const exempt = /^(export:create|backup:create|.*schedule:add)$/
  const flagFor = (id: string) => {
    if (/:(create|add|clone|init|join)$|^volume:import$/.test(id)) return 'if-absent'
    return /:(delete|remove|revoke|purge|leave)$/.test(id) ? 'if-exists' : undefined
  }
  none(
    commands.flatMap(({ id, flags }) => {
      const flag = flagFor(id)
      const isMissing = flag !== undefined && !(flag in flags) && !exempt.test(id)
      return isMissing ? [`${id} lacks --${flag}: see src/cli/repeatable.ts`] : []
    }),
  )
})

tidy('every package is pinned to one version', () => {
  const manifest = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
  const pinned = { ...manifest.dependencies, ...manifest.optionalDependencies }
  Object.assign(pinned, manifest.devDependencies)
  const reasons = readFileSync(join(root, 'docs/internals/dependencies.md'), 'utf8')
  for (const [name, version] of Object.entries(pinned as Record<string, string>)) {
    assert.match(version, /^\d+\.\d+\.\d+$/, name)
    assert.ok(
      reasons.includes(`\`${name}\``),
      `docs/internals/dependencies.md does not say why ${name}`,
    )
  }
  assert.not(Object.keys(manifest.scripts).some(name => /install/.test(name)))
})

tidy.run()
