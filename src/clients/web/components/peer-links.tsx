// Links to the pages of the peers that serve an export.
import { useSession } from '../data/hooks.ts'

/** Renders a link for each of the comma-separated `names`. A limited token has no such pages. */
export function PeerLinks({ names }: { names: string }) {
  if (useSession().isScoped) return <>{names.replaceAll(',', ', ')}</>
  return (
    <>
      {names.split(',').map((name, index) => (
        <span key={name}>
          {index > 0 && ', '}
          <a href={`#/peers/${name}`}>{name}</a>
        </span>
      ))}
    </>
  )
}
