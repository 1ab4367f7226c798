// Counts the methods and fields of each type, for the tidy test. A function whose first parameter is the type
// counts too, because moving a method there splits nothing.
import { importsOf } from './imports.ts'
import { type RustModule, RustNames } from './rust-modules.ts'
import type { SourceFile } from './sources.ts'

/** The number of methods by `FILE#TYPE`, where the file is the one that defines the type. */
export type MethodCounts = Map<string, number>

const generics = '(?:<(?:->|[^<>]|<(?:[^<>]|<[^<>]*>)*>)*>)?'
const fn = String.raw`(?:pub(?:\([^)]*\))? )?(?:(?:const|async|unsafe|extern) +)*fn \w+`
const rustBlock = new RegExp(
  String.raw`^( *)(?:unsafe )?impl${generics}\s+(?:[^{;]*?\sfor\s+)?&?(?:mut |dyn )?([\w:]+)[^{;]*\{\n([\s\S]*?)^\1\}`,
  'gm',
)
const rustFunction = new RegExp(
  String.raw`^${fn}${generics}\(\s*(?:mut )?\w+: &(?:'\w+ )?(?:mut )?([\w:]+)`,
  'gm',
)

/** Counts the functions of all `impl` blocks, and the free ones of the crate that borrow the type. */
export function countRustMethods(modules: RustModule[]): MethodCounts {
  const names = new RustNames(modules)
  const definitions = Map.groupBy(
    modules.flatMap(module =>
      [...module.text.matchAll(/\b(?:struct|enum|trait) (\w+)/g)].map(([, name]) => ({
        module,
        name,
      })),
    ),
    ({ module, name }) => `${module.crate}::${name}`,
  )
  const counts: MethodCounts = new Map()
  const add = (user: RustModule, type: string, count: number) => {
    const path = type.split('::')
    const candidates = definitions.get(`${user.crate}::${path.at(-1)}`) ?? []
    const resolved = names.resolve(user, path)
    // A name that a glob has imported is not resolved.
    const definition = candidates.find(one => one.module === resolved) ?? candidates[0]
    if (definition) increase(counts, `${definition.module.path}#${definition.name}`, count)
  }
  for (const module of modules) {
    for (const [, indent, type, body] of module.text.matchAll(rustBlock))
      add(module, type!, body!.match(new RegExp(`^${indent}    ${fn}`, 'gm'))?.length ?? 0)
    for (const [, type] of module.text.matchAll(rustFunction)) add(module, type!, 1)
  }
  return counts
}

/**
 * Counts the fields of each struct by `FILE#TYPE`. Records whose fields are all public are left out, and so
 * is the simulator, which is not shipped.
 */
export function countRustFields(modules: RustModule[]): Map<string, number> {
  const counts = new Map<string, number>()
  for (const { path, text } of modules.filter(one => one.crate !== 'sim')) {
    for (const [, name, body] of text.matchAll(
      /^(?:pub\S* )?struct (\w+)[^;{(]*\{\n([\s\S]*?)^\}/gm,
    )) {
      const fields = body!.match(/^ {4}(?:pub\S* )?\w+:/gm) ?? []
      if (fields.some(field => !field.includes('pub ')))
        counts.set(`${path}#${name}`, fields.length)
    }
  }
  return counts
}

const typescriptBlock =
  /^(?:export |default |abstract )*(class|interface) (\w+)[^{]*\{\n([\s\S]*?)^\}/gm
/** A method, an accessor, or a field that holds a function. */
const typescriptMethod =
  /^ {2}(?:[a-z]+ )*\*?#?\w+\??(?:[<(]|(?::| =) (?:async )?(?:[<(]|\w+ =>))/gm
const typescriptFunction =
  /^(?:export |async )*function\*? \w+(?:<.*>)?\(\s*(?:\w+|\{[^}]*\}): (\w+)/gm

/**
 * Counts the methods of classes and interfaces, and the free functions that take a class first. Those
 * over an interface do not count: it is plain data, such as the cluster state, which has no methods.
 */
export function countTypescriptMethods(files: SourceFile[]): MethodCounts {
  const counts: MethodCounts = new Map()
  const classes = new Set<string>()
  for (const { path, text } of files) {
    for (const [, kind, name, body] of text.matchAll(typescriptBlock)) {
      increase(counts, `${path}#${name}`, body!.match(typescriptMethod)?.length ?? 0)
      if (kind === 'class') classes.add(`${path}#${name}`)
    }
  }
  for (const file of files) {
    const visible = [file.path, ...importsOf(file).map(one => one.to)]
    for (const [, type] of file.text.matchAll(typescriptFunction)) {
      const key = visible.map(path => `${path}#${type}`).find(one => classes.has(one))
      if (key) increase(counts, key, 1)
    }
  }
  return counts
}

function increase(counts: MethodCounts, key: string, by: number): void {
  counts.set(key, (counts.get(key) ?? 0) + by)
}
