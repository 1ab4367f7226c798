// The root component. It owns the session, and shows the sign-in form or the page that the URL's
// fragment selects.
import { useEffect, useState } from 'preact/hooks'
import { Shell } from './components/shell.tsx'
import { Empty } from './components/ui.tsx'
import { SessionContext } from './data/hooks.ts'
import { Session } from './data/session.ts'
import { EventsPage } from './pages/events.tsx'
import { OverviewPage } from './pages/overview.tsx'
import { SignInPage } from './pages/sign-in.tsx'
import { TasksPage } from './pages/tasks.tsx'
import { TopologyPage } from './pages/topology.tsx'
import { VolumePage } from './pages/volume.tsx'
import { VolumesPage } from './pages/volumes.tsx'

/** The whole console. */
export function App() {
  const [session, setSession] = useState<Session | null>(null)
  const [endReason, setEndReason] = useState<unknown>(null)
  const [page = '', name] = usePath()
  const signIn = async (token: string) => {
    const onEnd = (reason: unknown) => {
      setEndReason(reason)
      setSession(null)
    }
    setSession(await Session.open(token, onEnd))
  }
  if (!session) return <SignInPage signIn={signIn} endReason={endReason} />
  return (
    <SessionContext.Provider value={session}>
      <Shell page={page}>{selectPage(page, name)}</Shell>
    </SessionContext.Provider>
  )
}

function selectPage(page: string, name: string | undefined) {
  if (page === '') return <OverviewPage />
  if (page === 'topology') return <TopologyPage />
  if (page === 'volumes') return name ? <VolumePage key={name} name={name} /> : <VolumesPage />
  if (page === 'tasks') return <TasksPage />
  if (page === 'events') return <EventsPage />
  return <Empty icon="search" title="There is no such page" />
}

/** Returns the segments of a fragment such as `#/volumes/db0`. Names never need escaping. */
function usePath(): string[] {
  const [hash, setHash] = useState(location.hash)
  useEffect(() => {
    const update = () => {
      setHash(location.hash)
      scrollTo(0, 0)
    }
    addEventListener('hashchange', update)
    return () => removeEventListener('hashchange', update)
  }, [])
  return hash.split('/').slice(1)
}
