// Icons. Each is one path on a grid of 24 by 24 units.

const circle = "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18z";

const paths = {
  logo: "M2 10 12 3l10 7M4 9v5h16V9M7 14v7h10v-7M9 11h.01M15 11h.01M12 21v-3",
  overview: "M4 4h7v9H4zM15 4h5v5h-5zM15 13h5v7h-5zM4 17h7v3H4z",
  volume: "M4 6c0-4 16-4 16 0s-16 4-16 0v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0",
  snapshot: "M3 8h4l2-3h6l2 3h4v11H3zM9 13a3 3 0 1 0 6 0 3 3 0 1 0-6 0",
  backup: "M3 4h18v5H3zM5 9v11h14V9M10 13h4",
  target: `${circle}M12 8a4 4 0 1 0 0 8 4 4 0 0 0 0-8zM12 12h.01`,
  host: "M3 5h18v11H3zM8 20h8M12 16v4",
  node: "M3 4h18v7H3zM3 13h18v7H3zM7 7.5h.01M7 16.5h.01",
  service: "M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5 8-4.5M12 12v9",
  filesystem: "M3 5h6l2 3h10v11H3z",
  share: "M5 3h5l2 2h7v9H5zM12 14v6M4 20h16",
  fence: "M12 3l8 3v6c0 4-3 7.5-8 9-5-1.5-8-5-8-9V6zM12 8v5",
  task: "M3 6l2 2 3-4M3 16l2 2 3-4M12 7h9M12 17h9",
  event: `${circle}M12 7v5l3 2`,
  settings: "M3 7h10M17 7h4M3 17h4M11 17h10M13 4h4v6h-4zM7 14h4v6H7z",
  user: "M12 4a4 4 0 1 0 0 8 4 4 0 0 0 0-8zM4 21c1-8 15-8 16 0",
  search: "M10 4a6 6 0 1 0 0 12 6 6 0 0 0 0-12zM15 15l5 5",
  menu: "M4 6h16M4 12h16M4 18h16",
  more: "M4 12a1 1 0 1 0 0-.01M11 12a1 1 0 1 0 0-.01M18 12a1 1 0 1 0 0-.01",
  close: "M6 6l12 12M18 6 6 18",
  plus: "M12 5v14M5 12h14",
  copy: "M9 9h11v11H9zM5 15H4V4h11v1",
  download: "M12 4v11M7 11l5 5 5-5M5 20h14",
  check: "M5 13l4 4L19 7",
  up: "M7 14l5-5 5 5",
  down: "M7 10l5 5 5-5",
  left: "M14 6l-6 6 6 6",
  ok: `${circle}M8 12.5l3 3 5-6`,
  warn: "M12 3.5 22 20H2zM12 10v4M12 17h.01",
  bad: "M8 3h8l5 5v8l-5 5H8l-5-5V8zM9 9l6 6M15 9l-6 6",
  busy: "M4 11a8 8 0 0 1 15-3M20 4v4h-4M20 13a8 8 0 0 1-15 3M4 20v-4h4",
  info: `${circle}M12 11v5M12 8h.01`,
  unknown: `${circle}M9.5 9.5c0-3 5-3 5 0 0 2-2.5 1.5-2.5 4M12 17h.01`,
  off: `${circle}M8 12h8`,
};

/** IconName is the name of an icon. Each Tone is also the name of an icon. */
export type IconName = keyof typeof paths;

/** Icon is a decorative icon in the color and size of the surrounding text. */
export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
      <path d={paths[name]} />
    </svg>
  );
}
