// Reads the modules of the Rust crates without their tests, and resolves the paths that they name.
// It works on the text, and relies on rustfmt for the layout.
import type { Import } from './imports.ts'
import type { SourceFile } from './sources.ts'

/** A source file of a crate. Its text has no comments, string literals or test modules. */
export interface RustModule extends SourceFile {
  crate: string
  /** The module's path below the root of its crate. */
  segments: string[]
}

const testOnly = String.raw`#\[cfg\((?:all\()?test\b.*\]\n(?:\s*#\[.*\]\n)*\s*(?:pub(?:\(.*\))? )?`
const testFileDeclaration = new RegExp(String.raw`${testOnly}mod (\w+);`, 'g')
const inlineTest = new RegExp(String.raw`^( *)${testOnly}(?:mod|impl)\b.*\{\n[\s\S]*?^\1\}`, 'gm')
const literalOrComment = /\/\/.*|'(?:\\.|[^\\'])'|\br(#*)"[\s\S]*?"\1|"(?:\\[\s\S]|[^\\"])*"/g
/** Re-exports nest only a few deep. The bound ends a lookup that a local name makes circular. */
const reexportsMax = 8

/** Returns the files under `native/crates/NAME/src` that are compiled outside tests. */
export function productModules(files: SourceFile[]): RustModule[] {
  const modules = files.flatMap(({ path, text: source }) => {
    const [, crate, name] = /^native\/crates\/([^/]+)\/src\/(.+)\.rs$/.exec(path) ?? []
    if (!crate || !name) return []
    const segments = name.split('/').filter(part => !['mod', 'lib', 'main'].includes(part))
    const text = source.replace(literalOrComment, '').replace(inlineTest, '')
    return [{ path, crate, segments, text, lines: text.split('\n') }]
  })
  const tests = modules.flatMap(one =>
    [...one.text.matchAll(testFileDeclaration)].map(match => `${keyOf(one)}::${match[1]}::`),
  )
  return modules.filter(one => !tests.some(test => `${keyOf(one)}::`.startsWith(test)))
}

function keyOf({ crate, segments }: Pick<RustModule, 'crate' | 'segments'>): string {
  return [crate, ...segments].join('::')
}

/** Finds the modules that define the items of a path, through any re-exports. */
export class RustNames {
  readonly #modules: Map<string, RustModule>
  readonly #uses: Map<RustModule, UsePath[]>

  constructor(modules: RustModule[]) {
    this.#modules = new Map(modules.map(one => [keyOf(one), one]))
    this.#uses = new Map(modules.map(one => [one, usesOf(one.text)]))
  }

  /** Lists the files of its own crate that a module uses, in `use` declarations and elsewhere. */
  importsOf(module: RustModule): Import[] {
    const inline = module.text.replace(useDeclaration, '').match(/\b(?:crate|super)(?:::\w+)+/g)
    const declared = this.#uses.get(module)!.map(one => one.path)
    const paths = [...declared, ...(inline ?? []).map(path => path.split('::'))]
    return paths.map(path => ({ from: module.path, to: this.resolve(module, path).path }))
  }

  /** Returns the module that defines what `path` names in `start`; for another crate's, `start`. */
  resolve(start: RustModule, path: string[], depth = 0): RustModule {
    let current = start
    for (const [index, name] of path.entries()) {
      const next = this.#step(current, name)
      if (next) {
        current = next
        continue
      }
      const imported = this.#uses.get(current)!.find(one => one.name === name)
      if (!imported || depth === reexportsMax) break
      return this.resolve(current, [...imported.path, ...path.slice(index + 1)], depth + 1)
    }
    return current
  }

  #step({ crate, segments: own }: RustModule, name: string): RustModule | undefined {
    const keywords: Record<string, string[]> = { crate: [], super: own.slice(0, -1), self: own }
    const segments = Object.hasOwn(keywords, name) ? keywords[name]! : [...own, name]
    return this.#modules.get(keyOf({ crate, segments }))
  }
}

/** One leaf of a `use` declaration, and the name that it binds. */
interface UsePath {
  path: string[]
  name: string
}

const useDeclaration = /^ *(?:pub(?:\(.*\))? )?use ([^;]+);/gm

function usesOf(text: string): UsePath[] {
  return [...text.matchAll(useDeclaration)].flatMap(match => {
    let list = match[1]!.replace(/\s+as\s+/g, '=').replace(/\s/g, '')
    // Each round flattens the innermost groups: `a::{b,c}` becomes `a::b,a::c`.
    const distribute = (_: string, prefix: string, items: string) =>
      items
        .split(',')
        .flatMap(item => (item ? [prefix + item] : []))
        .join()
    while (list.includes('{')) list = list.replace(/([\w:$]*)\{([^{}]*)\}/g, distribute)
    return list.split(',').map(leaf => {
      const [target = '', alias] = leaf.split('=')
      const path = target.replace(/::self$/, '').split('::')
      return { path, name: alias ?? path.at(-1)! }
    })
  })
}
