// Navigation without page loads. Ordinary <a href="/..."> links work, so pages need no link component.

import { Store, useStore } from "./store";

const current = new Store(new URL(location.href));

/** useLocation returns the current URL. */
export function useLocation(): URL {
  return useStore(current);
}

/** navigate opens a page of the console. With replace, the page replaces the current history entry. */
export function navigate(to: string, replace = false): void {
  history[replace ? "replaceState" : "pushState"](null, "", to);
  current.set(new URL(location.href));
}

/** href returns the path with these segments, each of them escaped. */
export function href(...segments: (string | number)[]): string {
  return `/${segments.map(encodeURIComponent).join("/")}`;
}

/** segments returns the unescaped segments of a path. A malformed escape is kept as it is. */
export function segments(path: string): string[] {
  return path
    .split("/")
    .filter(Boolean)
    .map((segment) => {
      try {
        return decodeURIComponent(segment);
      } catch {
        return segment;
      }
    });
}

/** useParam keeps a text in the URL's query, so that it survives a reload and a move to another node. */
export function useParam(name: string, initial = ""): [string, (value: string) => void] {
  const value = useLocation().searchParams.get(name) ?? initial;
  const set = (next: string) => {
    const url = new URL(location.href);
    if (next === initial) url.searchParams.delete(name);
    else url.searchParams.set(name, next);
    navigate(url.href, true);
  };
  return [value, set];
}

/** startRouter handles the browser's history, and clicks on links for which isPage returns true. */
export function startRouter(isPage: (path: string) => boolean): void {
  addEventListener("popstate", () => current.set(new URL(location.href)));
  addEventListener("click", (event) => {
    const link = (event.target as Element).closest("a");
    if (!link || event.defaultPrevented || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
    if (link.origin !== location.origin || link.target || link.download || link.hash) return;
    if (!isPage(link.pathname)) return;
    event.preventDefault();
    navigate(link.href, link.href === location.href);
  });
}
