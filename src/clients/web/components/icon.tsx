// The console's icons, as strokes on a grid of 24 by 24.
const circle = 'M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18z'

const paths = {
  overview: 'M3 12h4l3-8 4 16 3-8h4',
  topology: 'M4 4h16v7H4zM4 13h16v7H4zM7.5 7.5h.01M7.5 16.5h.01',
  volumes:
    'M5 6c0-1.7 3.1-3 7-3s7 1.3 7 3-3.1 3-7 3-7-1.3-7-3zv12c0 1.7 3.1 3 7 3s7-1.3 7-3V6M5 12c0 1.7 3.1 3 7 3s7-1.3 7-3',
  tasks: 'M20 11a8 8 0 0 0-14.5-3.5M5 3.5V8h4.5M4 13a8 8 0 0 0 14.5 3.5M19 20.5V16h-4.5',
  events: 'M9 6h11M9 12h11M9 18h11M4.5 6h.01M4.5 12h.01M4.5 18h.01',
  exports: 'M14 4h6v6M20 4l-9 9M18 14v6H4V6h6',
  services: 'M4 4h16v16H4zM10 9l5 3-5 3z',
  shares: 'M3 5h6l2 3h10v11H3z',
  mirrors: 'M4 8h15M15 4l4 4-4 4M20 16H5M9 12l-4 4 4 4',
  backups: 'M3 5h18v4H3zM5 9v10h14V9M10 13h4',
  bin: 'M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13M10 11v5M14 11v5',
  disks: 'M3 14l3-9h12l3 9v5H3zM3 14h18M7 16.5h.01',
  policies: 'M12 3l8 3v6c0 4.5-3.5 7.5-8 9-4.5-1.5-8-4.5-8-9V6z',
  projects: 'M4 4h7v7H4zM13 4h7v7h-7zM4 13h7v7H4zM13 13h7v7h-7z',
  alerts: 'M6 16v-5a6 6 0 0 1 12 0v5l2 2H4zM10 21h4',
  history: `${circle}M12 7v5l3 2`,
  tokens: 'M8 11a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9zM11.5 12.5L20 4M16.5 7.5l3 3',
  ok: `${circle}M8 12.5l2.8 2.8L16 9.5`,
  info: `${circle}M12 11v5M12 8h.01`,
  warn: 'M12 4l9 16H3zM12 10v4.5M12 17.2h.01',
  error: `${circle}M9 9l6 6M15 9l-6 6`,
  plus: 'M12 5v14M5 12h14',
  more: 'M4 7h16M4 12h16M4 17h16',
  close: 'M6 6l12 12M18 6L6 18',
  search: 'M10.5 4a6.5 6.5 0 1 0 0 13 6.5 6.5 0 0 0 0-13zM15.5 15.5L20 20',
  theme: 'M20 14.5A8.5 8.5 0 0 1 9.5 4 8.5 8.5 0 1 0 20 14.5z',
  signOut: 'M10 4H5v16h5M15 8l4 4-4 4M19 12H9',
}

/** The name of an icon. */
export type IconName = keyof typeof paths

/** A decorative icon in the colour of the surrounding text. */
export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
      <path d={paths[name]} />
    </svg>
  )
}
