// The frame around every page: navigation, the cluster's health and the account. It keeps the status
// current, and makes it obvious when the peer stops responding and the page is out of date.
import type { ComponentChildren } from 'preact'
import { useEffect } from 'preact/hooks'
import { StatusContext, useQuery, useSession } from '../data/hooks.ts'
import { toggleTheme } from '../data/theme.ts'
import logo from '../logo.svg'
import { Icon } from './icon.tsx'
import { ErrorNote, Pending } from './ui.tsx'

const links = [
  { page: '', icon: 'overview', label: 'Overview' },
  { page: 'topology', icon: 'topology', label: 'Topology' },
  { page: 'volumes', icon: 'volumes', label: 'Volumes' },
  { page: 'tasks', icon: 'tasks', label: 'Tasks' },
  { page: 'events', icon: 'events', label: 'Events' },
] as const

const healthNames = { ok: 'Healthy', warn: 'Warning', error: 'Error', neutral: 'Unknown' }

/** The logo and the product's name. */
export function Brand() {
  return (
    <span class="brand">
      <img src={logo} alt="" />
      <span>Shoal</span>
    </span>
  )
}

/** Renders `children`, the page named `page`, once the status is known. */
export function Shell({ page, children }: { page: string; children: ComponentChildren }) {
  const { notice } = useSession()
  const query = useQuery('status.show')
  const { data: status, error } = query
  const health = status && !error ? status.health : 'neutral'
  const name = status?.cluster.name ?? 'Cluster'
  useEffect(() => {
    document.title = `${name}: ${healthNames[health]} · Shoal`
    return () => {
      document.title = 'Shoal'
    }
  }, [name, health])
  return (
    <div class="shell">
      <aside>
        <Brand />
        <a class="cluster" href="#/">
          <strong>{name}</strong>
          <span class={`badge ${health}`}>{healthNames[health]}</span>
        </a>
        <Navigation
          page={page}
          tasks={status?.tasks.filter(one => one.state === 'running').length}
        />
        <Account />
      </aside>
      <main>
        {status ? (
          <StatusContext.Provider value={status}>
            <ErrorNote error={error}>
              <p>What is shown below is out of date. The console keeps retrying.</p>
            </ErrorNote>
            <div class={error ? 'page stale' : 'page'}>{children}</div>
          </StatusContext.Provider>
        ) : (
          <Pending query={query} />
        )}
      </main>
      <output class="notice">{notice}</output>
    </div>
  )
}

function Navigation({ page, tasks = 0 }: { page: string; tasks?: number }) {
  return (
    <nav>
      {links.map(link => (
        <a href={`#/${link.page}`} aria-current={link.page === page ? 'page' : undefined}>
          <Icon name={link.icon} />
          {link.label}
          {link.page === 'tasks' && tasks > 0 && <span class="count">{tasks}</span>}
        </a>
      ))}
    </nav>
  )
}

function Account() {
  const session = useSession()
  return (
    <div class="account">
      <div class="user">
        <strong>{session.user.name}</strong>
        <span>{session.user.role}</span>
      </div>
      <button type="button" class="quiet" title="Switch theme" onClick={toggleTheme}>
        <Icon name="theme" />
      </button>
      <button type="button" class="quiet" title="Sign out" onClick={() => session.end()}>
        <Icon name="signOut" />
      </button>
    </div>
  )
}
