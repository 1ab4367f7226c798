// The card with the cluster's health, with which the overview begins.
import type { Reply } from '../../../api/contract.ts'
import { briefOf, incidentsOf, worstFirst } from '../../../common/incidents.ts'
import { describeRisks, describeSurvived } from '../../../common/survival.ts'
import { Icon } from '../components/icon.tsx'
import { Message } from '../components/ui.tsx'

type Status = Reply<'status.show'>

/**
 * Shows the summary of the status, the worst incident with its next step, and one line for each
 * other incident.
 */
export function Health({ status }: { status: Status }) {
  const { health, summary, reasons } = status
  const incidents = worstFirst(incidentsOf(reasons))
  const others =
    health === 'ok' ? incidents : incidents.filter(one => one.severity !== 'ok').slice(1)
  return (
    <section class={`card health ${health}`} aria-label="Health">
      <header>
        <Icon name={health} />
        <h2 aria-live="polite">{summary.volumes}</h2>
      </header>
      <div class="answer">
        {summary.event && (
          <strong>
            <Message text={summary.event} />
          </strong>
        )}
        <p>{summary.data}</p>
        {summary.next && (
          <p>
            <Message text={`Next: ${summary.next}`} />
          </p>
        )}
        {others.map(one => (
          <p class="muted">
            <Message text={`${health === 'ok' ? 'Note' : 'Also'}: ${briefOf(one).message}`} />
          </p>
        ))}
      </div>
      <details>
        <summary>Details</summary>
        <Details status={status} />
      </details>
    </section>
  )
}

function Details({ status: { reasons, survival, cluster } }: { status: Status }) {
  return (
    <ul class="rows">
      {worstFirst(incidentsOf(reasons)).map(({ code, severity, message, next, consequences }) => (
        <li class="reason">
          <span class={`tag ${severity === 'ok' ? 'neutral' : severity}`}>{code}</span>
          <div>
            <strong>
              <Message text={message} />
            </strong>
            {consequences.map(one => (
              <p class={one.severity === 'error' ? 'error toned' : undefined}>
                <Message text={one.message} /> <span class="muted">({one.code})</span>
              </p>
            ))}
            <p class="muted">
              <Message text={`Next: ${next}`} />
            </p>
          </div>
        </li>
      ))}
      {survival && <Survives survival={survival} />}
      <li class="reason">
        <span class="tag neutral">leader</span>
        <div>{cluster.leader ?? 'None'}</div>
      </li>
    </ul>
  )
}

function Survives({ survival }: { survival: NonNullable<Status['survival']> }) {
  return (
    <li class="reason">
      <span class="tag neutral">survives</span>
      <div>
        <Message text={describeSurvived(survival)} />
        {survival.flatMap(describeRisks).map(risk => (
          <p class="muted">
            <Message text={risk} />
          </p>
        ))}
      </div>
    </li>
  )
}
