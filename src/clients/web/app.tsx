// The root component. It owns the session, and shows the sign-in form or the page that the URL's
// fragment selects.
import { useErrorBoundary, useState } from 'preact/hooks'
import { Empty } from './components/ui.tsx'
import { SessionContext } from './data/hooks.ts'
import { useRoute } from './data/route.ts'
import { Session } from './data/session.ts'
import { customerPages, type Page, pages } from './pages/index.ts'
import { SignInPage } from './pages/sign-in.tsx'
import { ScopedShell, Shell } from './shell.tsx'

/** The whole console. */
export function App() {
  const [session, setSession] = useState<Session | null>(null)
  const [endReason, setEndReason] = useState<unknown>(null)
  const { path } = useRoute()
  const signIn = async (token: string) => {
    const onEnd = (reason: unknown) => {
      setEndReason(reason)
      setSession(null)
    }
    setSession(await Session.open(token, onEnd))
  }
  if (!session) return <SignInPage signIn={signIn} endReason={endReason} />
  // Names never need escaping.
  const [first, name] = path.split('/')
  const all = session.isScoped ? customerPages : pages
  const allowed = all.filter(page => session.may(page.role ?? 'viewer'))
  const current = first === '' ? allowed[0] : allowed.find(page => page.path === first)
  const Frame = session.isScoped ? ScopedShell : Shell
  return (
    <SessionContext.Provider value={session}>
      <Frame pages={allowed} current={current} path={path}>
        <Content key={path} page={current} name={name} />
      </Frame>
    </SessionContext.Provider>
  )
}

function Content({ page, name }: { page: Page | undefined; name: string | undefined }) {
  // The other pages remain usable.
  const [error] = useErrorBoundary(error => reportError(error))
  if (error) {
    return (
      <Empty icon="warn" title="This page cannot be shown">
        This is a fault of Shoal. Please report it, with the error from the browser's console.
      </Empty>
    )
  }
  if (page && !name) return <page.List />
  if (page?.Detail && name) return <page.Detail name={name} />
  return <Empty icon="search" title="There is no such page" />
}
