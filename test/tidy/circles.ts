// Finds the import circles between sibling folders, each taken with all that is below it. A folder
// and its own subfolders form one unit, so imports between them are free.
import type { Import } from './imports.ts'

/** An import between two sibling folders, with one pair of files that causes it. */
interface FolderImport extends Import {
  example: Import
}

/** Describes each import between folders that closes a circle. */
export function circles(imports: Import[]): string[] {
  return circularImports(imports).map(
    ({ from, to, example }) =>
      `${from} and ${to} are in a circle: ${example.from} imports ${example.to}`,
  )
}

/** Returns the imports between sibling folders that are part of a circle. */
function circularImports(imports: Import[]): FolderImport[] {
  const edges = new Map<string, FolderImport>()
  for (const example of imports) {
    const edge = betweenSiblings(example)
    if (edge) edges.set(`${edge.from} ${edge.to}`, { ...edge, example })
  }
  const outgoing = Map.groupBy(edges.values(), edge => edge.from)
  return [...edges.values()].filter(({ from, to }) => {
    const reached = new Set([to])
    for (const folder of reached)
      for (const edge of outgoing.get(folder) ?? []) reached.add(edge.to)
    return reached.has(from)
  })
}

/** Returns the two folders at which the paths of an import part, unless one holds the other file. */
function betweenSiblings({ from, to }: Import): Import | undefined {
  const [own, other] = [from.split('/').slice(0, -1), to.split('/').slice(0, -1)]
  const depth = own.findIndex((name, index) => name !== other[index])
  if (depth < 0 || depth >= other.length) return undefined
  return { from: own.slice(0, depth + 1).join('/'), to: other.slice(0, depth + 1).join('/') }
}
