// The frame around every page: navigation, the cluster's health and the account. It keeps the status
// current, and makes it obvious when the peer stops responding and the page is out of date.
import type { ComponentChildren } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { ActionDialog } from './actions/dialog.tsx'
import { Icon } from './components/icon.tsx'
import { Callout, ErrorNote, Pending } from './components/ui.tsx'
import { ChoicesContext, choicesOf, useOwnChoices } from './data/choices.ts'
import { StatusContext, useQuery, useSession } from './data/hooks.ts'
import { toggleTheme } from './data/theme.ts'
import logo from './logo.svg'
import type { Page } from './pages/index.ts'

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

interface ShellProps {
  pages: readonly Page[]
  current: Page | undefined
  /** The path of the current page. It changes with each navigation, but not with a filter. */
  path: string
  children: ComponentChildren
}

/** Renders `children`, the content of the page `current`, once the status is known. */
export function Shell({ pages, current, path, children }: ShellProps) {
  const { notice, action, outdated } = useSession()
  const main = useKeyboardNavigation(path)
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
        <button type="button" class="skip" onClick={() => main.current!.focus()}>
          Skip to content
        </button>
        <Brand />
        <a class="cluster" href="#/">
          <strong>{name}</strong>
          <span class={`badge ${health}`}>{healthNames[health]}</span>
        </a>
        <Navigation
          pages={pages}
          current={current}
          tasks={status?.tasks.filter(one => one.state === 'running').length}
        />
        <Account />
      </aside>
      <main ref={main} tabIndex={-1}>
        {status ? (
          <StatusContext.Provider value={status}>
            <ChoicesContext.Provider value={choicesOf(status)}>
              <ErrorNote error={error}>
                <p>What is shown below is out of date. The console keeps retrying.</p>
              </ErrorNote>
              {!error && <OutdatedNote />}
              <div class={error || outdated.size > 0 ? 'page stale' : 'page'}>{children}</div>
              {action && <ActionDialog key={action} action={action} />}
            </ChoicesContext.Provider>
          </StatusContext.Provider>
        ) : (
          <Pending query={query} />
        )}
      </main>
      <output class="notice">{notice}</output>
    </div>
  )
}

function OutdatedNote() {
  if (useSession().outdated.size === 0) return null
  return (
    <Callout tone="warn">Parts of this page are out of date. The console keeps retrying.</Callout>
  )
}

/** The frame for a token that is limited to some volumes, and cannot read the cluster's status. */
export function ScopedShell({ pages, current, path, children }: ShellProps) {
  const { notice, action, user } = useSession()
  const main = useKeyboardNavigation(path)
  const query = useOwnChoices()
  const choices = query.data
  return (
    <div class="shell">
      <aside>
        <Brand />
        <a class="cluster" href="#/">
          <strong>{choices?.project?.name ?? `${user.prefix}*`}</strong>
        </a>
        <Navigation pages={pages} current={current} />
        <Account />
      </aside>
      <main ref={main} tabIndex={-1}>
        {!choices && <Pending query={query} />}
        {choices?.project?.suspended && (
          <Callout tone="error">
            Project {choices.project.name} is suspended, so its volumes cannot be used. Their data
            stays. Ask an administrator to resume it.
          </Callout>
        )}
        {choices && !choices.project?.suspended && (
          <ChoicesContext.Provider value={choices}>
            <OutdatedNote />
            <div class="page">{children}</div>
            {action && <ActionDialog key={action} action={action} />}
          </ChoicesContext.Provider>
        )}
      </main>
      <output class="notice">{notice}</output>
    </div>
  )
}

/** Moves the focus to the content after each navigation, and to its search field on `/`. */
function useKeyboardNavigation(path: string) {
  const main = useRef<HTMLElement>(null)
  useEffect(() => {
    scrollTo(0, 0)
    main.current!.focus({ preventScroll: true })
    document.querySelector('nav [aria-current]')?.scrollIntoView({ block: 'nearest' })
  }, [path])
  useEffect(() => {
    const onKey = (event: KeyboardEvent) => {
      const search = document.querySelector<HTMLElement>('.search input')
      const isTyping = (event.target as Element).matches('input:not([type=checkbox]), dialog *')
      if (event.key !== '/' || isTyping || !search) return
      event.preventDefault()
      search.focus()
    }
    addEventListener('keydown', onKey)
    return () => removeEventListener('keydown', onKey)
  }, [])
  return main
}

function Navigation(props: Pick<ShellProps, 'pages' | 'current'> & { tasks?: number }) {
  const { pages, current, tasks = 0 } = props
  // On a phone, the bar has five tabs, and opens into a menu of all pages.
  const [isOpen, setOpen] = useState(false)
  return (
    <nav
      class={isOpen ? 'open' : undefined}
      onKeyDown={event => event.key === 'Escape' && setOpen(false)}
      onClick={event => event.target === event.currentTarget && setOpen(false)}
    >
      {pages.map((page, index) => (
        <>
          {page.group !== pages[index - 1]?.group && <span class="group">{page.group}</span>}
          <a
            href={`#/${page.path}`}
            class={page.isTab ? 'tab' : undefined}
            onClick={() => setOpen(false)}
            aria-current={page === current ? 'page' : undefined}
          >
            <Icon name={page.icon} />
            {page.label}
            {page.path === 'tasks' && tasks > 0 && <span class="count">{tasks}</span>}
          </a>
        </>
      ))}
      <button
        type="button"
        class={current?.isTab || isOpen ? 'more' : 'more current'}
        aria-expanded={isOpen}
        onClick={() => setOpen(!isOpen)}
      >
        <Icon name={isOpen ? 'close' : 'more'} />
        {isOpen ? 'Close' : 'More'}
        {tasks > 0 && !isOpen && <span class="count">{tasks}</span>}
      </button>
    </nav>
  )
}

function Account() {
  const session = useSession()
  return (
    <div class="account">
      <div class="user">
        <strong>{session.displayName}</strong>
        <span>{session.user.role}</span>
      </div>
      <button type="button" class="quiet" title="Switch theme" onClick={toggleTheme}>
        <Icon name="theme" />
      </button>
      <button type="button" class="quiet" title="Sign out" onClick={() => session.signOut()}>
        <Icon name="signOut" />
      </button>
    </div>
  )
}
