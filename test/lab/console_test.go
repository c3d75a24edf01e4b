package lab

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestConsoleAsInstalled opens the web console of the installed package under systemd, and keeps
// the session through an upgrade of the package.
func TestConsoleAsInstalled(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	testproc.Need(t, "python3", "useradd")
	g := newCluster(t, 1).nodes[0]
	const helpers = eventually + `
web() { python3 - "$@" <<'END'
import http.client, pathlib, ssl, sys
jar, body = pathlib.Path("/tmp/cookie"), "".join(sys.argv[2:])
c = http.client.HTTPSConnection("127.0.0.1", 7426, context=ssl._create_unverified_context())
c.request("POST" if body else "GET", "/v1/" + sys.argv[1], body,
    {"Content-Type": "application/json", "Cookie": jar.read_text() if jar.exists() else ""})
r = c.getresponse()
assert r.status == 200, r.read()
if body: jar.write_text(r.getheader("Set-Cookie").split(";")[0])
END
}
workers() { pgrep -u blockhouse-web || true; }
`
	g.MustRun(helpers + `test -z "$(workers)"
link=$(clusteradm web link --user ann --role admin --timeout 5m)
web web/enter "{\"token\":\"${link#*#}\",\"password\":\"correct horse battery\"}"`)
	g.MustRun(helpers + `pid=$(workers); cat /proc/$pid/status; ls -A /proc/$pid/root/
grep -q '^CapEff:.0*$' /proc/$pid/status; grep -q '^NoNewPrivs:.1$' /proc/$pid/status
test $(ps -o ni= -p $pid) = 0; test "$(ls -A /proc/$pid/root/)" = control.sock
ls -l /proc/$pid/fd; test -z "$(ls -l /proc/$pid/fd | grep -E '/var/lib/|/etc/|/run/' || true)"`)

	g.MustRun(helpers + "old=$(workers)\n" + installPackage + `
eventually web nodes
test "$(workers | wc -l)" = 1; test "$(workers)" != "$old"
systemctl stop clusterd
gone() { test -z "$(workers)"; }; eventually gone`)
}
