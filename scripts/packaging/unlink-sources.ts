// Replaces each link to a file that the package lacks, such as a source file, with the path of that file
// in the repository. The argument is the directory of those documents.
import { existsSync, globSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'

const root = process.argv[2]!
const relativeLink = /(?<!!)\[([^[\]]+)\]\(([\w./-]+)(?:#[\w-]+)?\)/g

for (const name of globSync('**/*.md', { cwd: root })) {
  const path = join(root, name)
  const keepIfAlive = (link: string, text: string, target: string) =>
    existsSync(join(dirname(path), target)) ? link : `${text} (\`${target.replaceAll('../', '')}\`)`
  writeFileSync(path, readFileSync(path, 'utf8').replace(relativeLink, keepIfAlive))
}
