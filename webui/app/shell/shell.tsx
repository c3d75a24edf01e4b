// The frame around each page.

import type { ComponentChildren } from "preact";
import { useEffect, useErrorBoundary, useRef } from "preact/hooks";
import type { Summary } from "../api.gen";
import { ActionDialogs } from "../components/action";
import { Card, Empty, Page } from "../components/layout";
import { ErrorNotice } from "../components/result";
import { announce, Toasts } from "../components/toast";
import { toAPIError } from "../data/client";
import { useSummary } from "../data/hooks";
import { outage } from "../data/stream";
import { sentence } from "../format";
import { segments, useLocation } from "../router";
import { routes } from "../routes";
import { useStore } from "../store";
import { Banners } from "./banners";
import { PasswordPrompt } from "./password";
import { Sidebar } from "./sidebar";
import { TopBar } from "./topbar";

/** Boundary keeps the navigation working if a page throws an exception. */
function Boundary({ children }: { children: ComponentChildren }) {
  const [error] = useErrorBoundary((caught) => reportError(caught));
  if (!error) return children;
  return (
    <Page title="This page cannot be shown">
      <ErrorNotice error={toAPIError(error)}>
        <p>This is a fault of the console. Reload the page, or use clusteradm.</p>
      </ErrorNotice>
    </Page>
  );
}

/** useProblemAnnouncements makes screen readers read each problem once, when it appears. */
function useProblemAnnouncements(summary: Summary | undefined): void {
  const known = useRef<Set<string> | undefined>(undefined);
  useEffect(() => {
    if (!summary) return;
    const problems = new Map(summary.problems?.map((p) => [`${p.code} ${p.name}`, p.what]));
    const added = [...problems].filter(([key]) => known.current?.has(key) === false).map(([, what]) => sentence(what));
    if (added.length > 0) {
      announce(`New problem: ${added[0]}${added.length > 1 ? ` The overview lists ${added.length - 1} more.` : ""}`);
    } else if (problems.size === 0 && known.current?.size) {
      announce("The cluster has no problems now.");
    } else if (problems.size < (known.current?.size ?? 0)) {
      // The last announcement can still be read, and its problem may have cleared.
      announce("");
    }
    known.current = new Set(problems.keys());
  }, [summary]);
}

/** Shell is the whole console. */
export function Shell() {
  const { pathname } = useLocation();
  const [first = "", ...rest] = segments(pathname);
  const route = routes.find((r) => r.path === first);
  const summary = useSummary().data;
  const stale = !!useStore(outage) || summary?.stale;
  useProblemAnnouncements(summary);

  // A screen reader notices a new page only if the focus moves there.
  const main = useRef<HTMLElement>(null);
  const shown = useRef(pathname);
  useEffect(() => {
    if (shown.current === pathname) return;
    shown.current = pathname;
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [pathname]);

  return (
    <div class="shell">
      <a class="button skip" href="#main">
        Skip to the content
      </a>
      <Sidebar active={route} />
      <div>
        <TopBar />
        <Banners />
        <main ref={main} id="main" tabIndex={-1} class={stale ? "stale" : undefined}>
          <Boundary key={pathname}>
            {route ? (
              <route.page path={rest} />
            ) : (
              <Page title="Page not found">
                <Card>
                  <Empty icon="unknown" title={`The console has no page ${pathname}`}>
                    <a href="/">Open the overview</a>
                  </Empty>
                </Card>
              </Page>
            )}
          </Boundary>
        </main>
      </div>
      <ActionDialogs />
      <PasswordPrompt />
      <Toasts />
    </div>
  );
}
