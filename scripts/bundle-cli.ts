// Bundles the CLI with oclif, because finding and compiling their 250 modules takes several times
// longer than starting Node.js. A command then loads one shared file and a few small ones.
// The daemon has a bundle of its own without oclif, which saves memory.
// Usage: scripts/bundle-cli.ts [DIR [DAEMON]]   The bundle goes to DIR/dist/bundle; the default is the
// repository. A test can name another entry point for the daemon.
import { readdirSync, realpathSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { dirname, join, relative } from 'node:path'
import { build, type Plugin } from 'rolldown'
import type { main as Main } from '../src/cli/main.ts'
import { getManifest } from '../src/cli/manifest-cache.ts'
import { packageRoot } from '../src/common/version.ts'

const root = realpathSync(process.argv[2] ?? packageRoot)
const daemonEntry = process.argv[3] ?? 'src/cli/daemon-main.ts'
const out = join(root, 'dist/bundle')
const commandDir = join(packageRoot, 'src/commands')
/** With their imports, these are the modules that nearly every command loads: main.cjs. */
const sharedModules = /src\/cli\/(base-command|main|errors\/)|\/wsl-utils\//
const entryPrefix = '\0command:'

/** The modification time of each input, by its path in the repository. */
const inputs: Record<string, number> = {}
const daemonInputs: Record<string, number> = {}

function recordInput(path: string, into = inputs): void {
  into[relative(packageRoot, path)] = statSync(path).mtimeMs
}

/** Each command gets an entry that suits both the `pattern` and the `explicit` strategy of oclif. */
const commandEntries: Plugin = {
  name: 'command-entries',
  resolveId: id => (id.startsWith(entryPrefix) ? id : null),
  load(id) {
    if (id.startsWith(join(packageRoot, 'src/'))) recordInput(id)
    if (!id.startsWith(entryPrefix)) return null
    const name = id.slice(entryPrefix.length)
    return `import command from ${JSON.stringify(join(commandDir, `${name}.ts`))}
      export default command
      export const commands = { '${name.replaceAll('/', ':')}': command }`
  },
}

/** Runs a command without a daemon and without output, so that V8 compiles what commands need. */
async function runSample(main: typeof Main): Promise<void> {
  const { write } = process.stdout
  process.argv.splice(2, Infinity, 'version', '--server', join(out, 'absent.sock'))
  process.stdout.write = () => true
  await main(root, 'bundle')
  process.stdout.write = write
  if (process.exitCode) throw new Error('the bundled CLI does not run')
}

/**
 * Writes one module of the daemon with its imports to a single file. A running daemon could not load
 * further chunks after an upgrade. Large libraries that few clusters use stay in node_modules.
 */
async function bundleForDaemon(source: string, name: string): Promise<void> {
  const load = (id: string) => {
    if (id.startsWith(join(packageRoot, 'src/'))) recordInput(id, daemonInputs)
  }
  await build({
    input: join(packageRoot, source),
    platform: 'node',
    external: ['nodemailer', 'openid-client', /^@aws-sdk\//],
    plugins: [{ name: 'record-inputs', load }],
    output: {
      file: join(out, name),
      format: 'cjs',
      codeSplitting: false,
      // V8 keeps the text in memory, at two bytes per character unless all of it is Latin-1. The names
      // of functions remain, for the stack traces in the log.
      minify: {
        compress: false,
        mangle: { keepNames: true },
        codegen: { removeWhitespace: true, asciiOnly: true },
      },
      comments: false,
    },
  })
}

const input: Record<string, string> = { main: join(packageRoot, 'src/cli/main.ts') }
for (const file of readdirSync(commandDir, { recursive: true, encoding: 'utf8' })) {
  // A new command changes the time of its folder.
  recordInput(dirname(join(commandDir, file)))
  const name = /^(.*)\.ts$/.exec(file)?.[1]
  if (name) input[`commands/${name}`] = `${entryPrefix}${name}`
}
for (const name of ['package.json', 'package-lock.json'])
  for (const into of [inputs, daemonInputs]) recordInput(join(packageRoot, name), into)

rmSync(out, { recursive: true, force: true })
await build({
  input,
  platform: 'node',
  // The daemon never runs from this bundle. oclif needs TypeScript only to transpile commands, which
  // is turned off. Only the CSI driver loads gRPC.
  external: [/\/daemon-main\.ts$/, 'typescript', /^(@grpc|protobufjs)\//],
  plugins: [commandEntries],
  // bin/with-node has checked the version of Node.js already.
  transform: { define: { 'process.env.OCLIF_DISABLE_ENGINE_WARNING': "'true'" } },
  preserveEntrySignatures: 'allow-extension',
  output: {
    dir: out,
    format: 'cjs',
    exports: 'named',
    entryFileNames: '[name].cjs',
    // `packageRoot` relies on the depth of its chunk.
    chunkFileNames: '[name].chunk.cjs',
    codeSplitting: { groups: [{ name: 'shared', test: sharedModules }] },
    minify: {
      compress: false,
      mangle: false,
      codegen: { removeWhitespace: true, asciiOnly: true },
    },
    dynamicImportInCjs: false,
    comments: { legal: true, annotation: false, jsdoc: false },
  },
})
const { cli, script } = createRequire(import.meta.url)('../bin/bundle.cjs').loadBundle(out)
await runSample(cli.main)
writeFileSync(join(out, 'main.bytecode'), script.createCachedData())
const manifest = getManifest(await cli.loadCommands(root, 'bundle'))
writeFileSync(join(out, 'oclif.manifest.json'), JSON.stringify(manifest))
await bundleForDaemon(daemonEntry, 'daemon.cjs')
await bundleForDaemon('src/placement/plan-worker.ts', 'plan-worker.cjs')
await bundleForDaemon('src/filesystems/guest-guard.ts', 'guest-guard.cjs')
await bundleForDaemon('src/services/monitoring/trends/database-main.ts', 'database-main.cjs')
await bundleForDaemon('src/images/reader-main.ts', 'reader-main.cjs')
// These come last, because they mark the bundles as complete.
writeFileSync(join(out, 'daemon-inputs.json'), JSON.stringify(daemonInputs))
writeFileSync(join(out, 'inputs.json'), JSON.stringify(inputs))
