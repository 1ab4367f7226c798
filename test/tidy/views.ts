// Finds the interfaces that repeat the schema of a reply. Such a type comes from its schema instead,
// so that a field is declared once, and none is silently dropped by the serializer.
import type { SourceFile } from './sources.ts'

/** Pairs such as `offset` and `length` also occur by coincidence. */
const fieldsMin = 3

/** Describes each interface in `files` that has exactly the fields of an object in `schemas`. */
export function repeatedSchemas(files: SourceFile[], schemas: unknown[]): string[] {
  const known = new Set(schemas.flatMap(objectsIn).map(keyOf))
  return files.flatMap(({ path, text }) =>
    [...text.matchAll(/^(?:export )?interface (\w+) \{\n([\s\S]*?)^\}/gm)].flatMap(
      ([, name, body]) => {
        const fields = body!.match(/(?<=^ {2}(?:readonly )?)\w+(?=\??:)/gm) ?? []
        const isRepeated = fields.length >= fieldsMin && known.has(keyOf(fields))
        return isRepeated ? [`${path}: ${name} repeats a schema; derive it with Static<>`] : []
      },
    ),
  )
}

/** Returns the field names of each object that a JSON schema describes, at any depth. */
function objectsIn(schema: unknown): string[][] {
  if (typeof schema !== 'object' || schema === null) return []
  const { type, properties } = schema as { type?: unknown; properties?: object }
  const own = type === 'object' && properties ? [Object.keys(properties)] : []
  return [...own, ...Object.values(schema).flatMap(objectsIn)]
}

function keyOf(fields: string[]): string {
  return fields.toSorted().join()
}
