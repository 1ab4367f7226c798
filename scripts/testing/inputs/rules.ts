// Decides which files of the repository are the inputs of a test. It follows imports, the paths that the
// sources name, and the dependencies of crates. These rules need not be complete: sandbox.ts hides all
// other files from the test, so that a file which they miss makes the test fail instead of being ignored.
import { existsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { Tree } from './tree.ts'

/** What a test consists of. A `tool` is a formatter or a linter, and reads any file but Markdown. */
export type Subject = { module: string } | { crate: string } | { tool: string }

/** What one file refers to. */
interface References {
  /** Files and folders, relative to the repository. */
  paths: string[]
  /** It imports a module that git ignores. */
  isUndetermined: boolean
}

const importPattern = /(?:from|import)\s*\(?\s*'(\.\.?\/[^']+)'/g
const cratesFolder = 'native/crates'
/** The crates of the addon and of the data process. */
const productCrates = ['binding', 'data']
/** What `bin/shoal` consists of, besides the files that every module may read. */
const program = ['src', 'man']
const documents = /^(docs|findings|\.github)\/|^[^/]+\.md$/
/** A module may read these only if it names them. It may read all other files. */
const onRequest = /^(src|man|native\/crates)\/|^test\/(.*\.ts|long-results\.jsonl)$/
/** How the tests are built and run. Every manifest counts, because cargo unifies their features. */
const testBuild = [
  /^scripts\/(test|with-clippy)/,
  /^native\/([^/]+|crates\/[^/]+\/Cargo\.toml)$/,
  /^(native\/)?\.cargo\/|^rust-toolchain/,
]

/** Programs that find their inputs by themselves, with the folders that they read. */
const tools: [RegExp, string[]][] = [
  [/'(ls-files|npm)'|scripts\/package\b/, ['.']],
  [/'cargo'|\bcargo (build|run|test)\b|native\/target/, ['native']],
  [/bin\/(shoal|fence_shoal|run\.cjs)\b|\bdist\/|'dist'|\.\.\/bin'/, program],
]

/** Finds the inputs of the tests in one tree. It reads each file once. */
export class InputRules {
  readonly #tree: Tree
  readonly #references = new Map<string, References>()
  readonly #ofEveryTest: string[]
  readonly #ofEveryModule: string[]

  constructor(tree: Tree) {
    this.#tree = tree
    this.#ofEveryTest = tree.files.filter(path => testBuild.some(one => one.test(path)))
    this.#ofEveryModule = [
      ...tree.files.filter(path => !onRequest.test(path) && !documents.test(path)),
      ...this.#libraries(productCrates),
    ]
  }

  /** Lists the inputs in sorted order. Returns undefined if one of them is not in the tree. */
  inputsOf(subject: Subject): string[] | undefined {
    const { files } = this.#tree
    if ('tool' in subject) return files.filter(path => !path.endsWith('.md'))
    const own = 'crate' in subject ? `${cratesFolder}/${subject.crate}` : subject.module
    if (this.#tree.below(own).length === 0) return undefined
    const inputs = 'crate' in subject ? this.#ofCrate(subject.crate) : this.#ofModule(own)
    for (const path of this.#ofEveryTest) inputs?.add(path)
    return inputs && files.filter(path => inputs.has(path))
  }

  #ofCrate(crate: string): Set<string> | undefined {
    const own = this.#tree.below(`${cratesFolder}/${crate}`)
    return this.#follow([...own, ...this.#libraries([crate])], path => path.endsWith('.rs'))
  }

  #ofModule(module: string): Set<string> | undefined {
    // Tests with real processes also start the program from shell scripts and from guests.
    const starts = /^test\/(e2e|vm|binding)\//.test(module) ? program : []
    const first = [module, ...starts.flatMap(folder => this.#tree.below(folder))]
    const inputs = this.#follow(first, path => /\.(tsx?|[cm]js|sh|py)$|\/[^./]+$/.test(path))
    for (const path of this.#ofEveryModule) inputs?.add(path)
    return inputs
  }

  /** Lists the files of `crates` and of their dependencies, without the integration tests. */
  #libraries(crates: string[]): string[] {
    const folders = new Set(crates.map(crate => `${cratesFolder}/${crate}`))
    for (const folder of folders) {
      const manifest = this.#tree.text(`${folder}/Cargo.toml`)
      for (const [, name] of manifest.matchAll(/(?:\bshoal-|"\.\.\/)([\w-]+)/g))
        folders.add(`${cratesFolder}/${name}`)
    }
    return [...folders].flatMap(folder =>
      this.#tree.below(folder).filter(path => !path.startsWith(`${folder}/tests/`)),
    )
  }

  /** Adds to `first` what its code refers to, recursively. */
  #follow(first: string[], isCode: (path: string) => boolean): Set<string> | undefined {
    const found = new Set(first)
    const expanded = new Set<string>()
    for (const file of found) {
      if (!isCode(file)) continue
      if (!this.#references.has(file)) this.#references.set(file, referencesOf(this.#tree, file))
      const { paths, isUndetermined } = this.#references.get(file)!
      if (isUndetermined) return undefined
      for (const path of paths.filter(one => !expanded.has(one))) {
        expanded.add(path)
        for (const one of this.#tree.below(path)) found.add(one)
      }
    }
    return found
  }
}

function referencesOf(tree: Tree, file: string): References {
  const comment = /\.(tsx?|[cm]js|rs)$/.test(file) ? /^\s*(\/\/|\/\*|\* ).*/gm : /^\s*#.*/gm
  const code = tree
    .text(file)
    .replace(comment, '')
    // Node.js never loads these modules.
    .replace(/^(import|export) type (\{[^}]*\}|\w+|\* as \w+) from .*/gm, '')
  const imports = [...code.matchAll(importPattern)]
    .map(match => join(dirname(file), match[1]!))
    .filter(path => !/^(node_modules|dist)\//.test(path))
  // In Rust, only a string can hold a path.
  const text = file.endsWith('.rs') ? (code.match(/".*\/.*"/g) ?? []).join('\n') : code
  const named = namedPaths(text.replace(importPattern, '')).flatMap(one => resolve(tree, file, one))
  const used = toolsOf(file).filter(([pattern]) => pattern.test(code))
  // The product's messages name documents and scripts, which it never reads.
  const isRead = (path: string) => !file.startsWith('src/') || /^(src|man)\b/.test(path)
  return {
    paths: [...imports, ...named.filter(isRead), ...used.flatMap(([, folders]) => folders)],
    isUndetermined: imports.some(path => !tree.has(path) && existsSync(join(tree.root, path))),
  }
}

function toolsOf(file: string): typeof tools {
  if (file.endsWith('.rs')) return []
  // The product loads the commands by listing their folder, and the demo starts daemons.
  return file.startsWith('src/') ? [[/'\.\/commands'|bin\/run\.cjs/, program]] : tools
}

/** Finds what looks like a path. Of a path that ends in a variable part, it returns the folder. */
function namedPaths(code: string): string[] {
  const plain = code
    // join(root, 'a', 'b') becomes './a/b', and so does `${root}/a/b`.
    .replace(/(?<=[rR]oot, )'[^'\n]+'(, '[^'\n]+')*/g, parts =>
      parts.replaceAll("', '", '/').replace("'", "'./"),
    )
    .replace(/(?<![\w/-])\$(\w+|\{[^}\n]*\})"?\//g, ' ./')
  const words = plain.match(/[\w.@/-]+[${*]?/g) ?? []
  const paths = words.filter(word => /^[^/].*\/|\.(ts|md|sh)$/.test(word))
  const folders = plain.match(/(?<=')(src|man)(?=')/g) ?? []
  return [...new Set([...paths.map(path => path.replace(/[^/]*[${*]$/, '')), ...folders])]
}

/** Returns the file or folder that `name` means in `file`, if any. A name like `../..` means none. */
function resolve(tree: Tree, file: string, name: string): string[] {
  // Messages name other tests, and words like `test/` are not meant as a path.
  if (!/\w/.test(name) || /\.test\.ts$|^test\/$/.test(name)) return []
  const crate = /^native\/crates\/[^/]+/.exec(file) ?? []
  return [dirname(file), ...crate, '.']
    .map(base => join(base, name).replace(/\/$/, ''))
    .filter(path => path !== '.' && tree.below(path).length > 0)
    .slice(0, 1)
}
