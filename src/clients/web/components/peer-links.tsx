// Links to the pages of the peers that serve an export.

/** Renders a link for each of the comma-separated `names`. */
export function PeerLinks({ names }: { names: string }) {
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
