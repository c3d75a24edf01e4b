// The bar above each page, with the cluster's health, the search and the user's menu.

import type { Quorum, Summary } from "../api.gen";
import { Menu } from "../components/dialog";
import { Icon } from "../components/icon";
import { Badge } from "../components/status";
import { toast } from "../components/toast";
import { sendOnce, toAPIError } from "../data/client";
import { useSummary } from "../data/hooks";
import { useSession } from "../data/session";
import { outage, quorumLost } from "../data/stream";
import { plural, sentence } from "../format";
import { useStore } from "../store";
import { setTheme } from "../theme";
import { Search } from "./search";

async function logOut(): Promise<void> {
  try {
    await sendOnce({ method: "POST", path: "/v1/web/logout", body: {} });
    location.assign("/login");
  } catch (error) {
    toast(`You are still logged in. ${sentence(toAPIError(error).message)}`, "bad");
  }
}

function votes(quorum: Quorum): string {
  return `${quorum.online?.length ?? 0} of ${plural(quorum.voters?.length ?? 0, "voter")} online`;
}

/** Health shows the cluster's health. A summary from a change of leader can be both stale and healthy. */
function Health({ summary: { stale, health } }: { summary: Summary }) {
  const lost = useStore(quorumLost);
  if (stale) return <Badge state={lost ? "no-quorum" : "unknown"} />;
  return <Badge state={health} label={health === "ok" ? "healthy" : undefined} />;
}

/** TopBar is the bar above each page. */
export function TopBar() {
  const summary = useSummary().data;
  const session = useSession();
  const down = useStore(outage);
  return (
    <header class="topbar">
      <div class="topbar-cluster">
        <strong>{summary?.cluster ?? session?.cluster}</strong>
        {down ? <Badge state="unknown" /> : summary && <Health summary={summary} />}
        {summary && !summary.stale && !down && <span class="muted small">{votes(summary.quorum)}</span>}
      </div>
      <Search />
      <Menu
        class="button quiet"
        button={
          <>
            <Icon name="user" />
            <span class="user-name">{session ? `${session.user} (${session.role})` : "Account"}</span>
          </>
        }
      >
        {() => (
          <>
            {session?.locked && <p class="menu-note">The session is locked. The next change asks for your password.</p>}
            <a class="menu-item" href="/settings">
              Account settings
            </a>
            {(["light", "dark", "system"] as const).map((theme) => (
              <button key={theme} type="button" class="menu-item" onClick={() => setTheme(theme)}>
                Use {theme} colors
              </button>
            ))}
            <button type="button" class="menu-item" onClick={logOut}>
              Log out
            </button>
          </>
        )}
      </Menu>
    </header>
  );
}
