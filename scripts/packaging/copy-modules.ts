// Copies the installed npm packages that Shoal needs at run time into DIR/node_modules, without
// their type declarations and source maps. scripts/package calls it.
// Usage: copy-modules.ts DIR
import { cpSync, existsSync, readFileSync } from 'node:fs'
import { join, relative } from 'node:path'
import { packageRoot } from '../../src/common/version.ts'

interface Locked {
  dev?: boolean
  optional?: boolean
}

const unused = /\.(map|d\.[cm]?ts)$|^node_modules$/
/** Of Node.js itself, the headers and the documentation are not needed either. */
const neededOfNode = /^(|bin|bin\/node|LICENSE|package\.json)$/

const lock = JSON.parse(readFileSync(join(packageRoot, 'package-lock.json'), 'utf8'))
for (const [path, { dev, optional }] of Object.entries<Locked>(lock.packages)) {
  const source = join(packageRoot, path)
  if (path === '' || dev || (optional && !existsSync(source))) continue
  const isNode = path.startsWith('node_modules/node-linux-')
  const filter = (file: string) =>
    isNode ? neededOfNode.test(relative(source, file)) : !unused.test(relative(source, file))
  cpSync(source, join(process.argv[2]!, path), { recursive: true, filter })
}
