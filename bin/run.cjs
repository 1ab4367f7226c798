// Starts the CLI or the daemon from its bundle (scripts/bundle-cli.ts). A checkout whose sources have
// changed since it was built runs from the modules instead: `src/` in a checkout, and `dist/` in a
// package. So does any program if SHOAL_NO_BUNDLE is set, which gives stack traces with file names.
// This file is CommonJS, so that a bundle starts without the ES module loader.
const { existsSync, readFileSync, statSync } = require('node:fs')
const { enableCompileCache } = require('node:module')
const { homedir } = require('node:os')
const { join } = require('node:path')

const root = join(__dirname, '..')
const isSource = existsSync(join(root, 'src'))

function isBundleCurrent(inputs) {
  const path = join(root, 'dist/bundle', inputs)
  if (process.env.SHOAL_NO_BUNDLE || !existsSync(path)) return false
  const isUnchanged = ([name, mtimeMs]) =>
    statSync(`${root}/${name}`, { throwIfNoEntry: false })?.mtimeMs === mtimeMs
  return !isSource || Object.entries(JSON.parse(readFileSync(path, 'utf8'))).every(isUnchanged)
}

/** Returns false if oclif has to handle the command line. */
function startDaemon([topic, command, ...args]) {
  if (topic !== 'daemon' || command !== 'run' || !isBundleCurrent('daemon-inputs.json'))
    return false
  const { parseDaemonFlags, serve } = require('../dist/bundle/daemon.cjs')
  const flags = parseDaemonFlags(args)
  if (flags) serve(flags)
  return flags !== undefined
}

function startCli([topic = '']) {
  if (!/^daemon\b/.test(topic) && isBundleCurrent('inputs.json')) {
    const { cli } = require('./bundle.cjs').loadBundle(join(root, 'dist/bundle'))
    cli.main(root, 'bundle')
  } else {
    const entry = isSource ? '../src/cli/main.ts' : '../dist/cli/main.js'
    import(entry).then(({ main }) => main(root, isSource ? 'source' : 'compiled'))
  }
}

if (!isSource && !existsSync(join(root, 'dist'))) {
  process.stderr.write(
    'error: this installation of Shoal was not built\n' +
      'why:   npm builds it from a git URL with a script, and was told to run none\n' +
      'next:  install it again with --ignore-scripts=false\n',
  )
  process.exit(1)
}

// The cache is in the user's own directory. Write access to it already implies control of the
// account.
enableCompileCache(join(process.env.XDG_CACHE_HOME || join(homedir(), '.cache'), 'shoal'))
const words = process.argv.slice(2)
if (!startDaemon(words)) startCli(words)
