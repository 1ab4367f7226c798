// Loads the bundle of the CLI (scripts/bundle-cli.ts) with the bytecode that a sample command left
// at build time. Node's compile cache would lack the functions that V8 compiles on their first call.
const { existsSync, readFileSync } = require('node:fs')
const Module = require('node:module')
const { join } = require('node:path')
const { Script } = require('node:vm')

/**
 * Returns the exports of src/cli/main.ts from the bundle in `dir`, and their compiled script. V8
 * ignores bytecode from another version of Node.js.
 */
exports.loadBundle = dir => {
  const [filename, bytecode] = [join(dir, 'main.cjs'), join(dir, 'main.bytecode')]
  const cachedData = existsSync(bytecode) ? readFileSync(bytecode) : undefined
  const script = new Script(Module.wrap(readFileSync(filename, 'utf8')), { filename, cachedData })
  const main = Object.assign(new Module(filename), { filename, loaded: true })
  script.runInThisContext()(main.exports, Module.createRequire(filename), main, filename, dir)
  require.cache[filename] = main
  return { cli: main.exports, script }
}
