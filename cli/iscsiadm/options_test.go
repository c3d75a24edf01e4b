package iscsiadm

import (
	"maps"
	"testing"

	"github.com/blockhouse-san/blockhouse/target"
)

const (
	portalA = "127.0.0.1:3260"
	nodeA   = "-m node -T iqn.2026-01.x:a -p " + portalA
)

// A refused command names what it refuses, and changes nothing.
func TestRefusedCommandLines(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	h.expect(nodeA+",1 -o new", 0)
	h.expect("-m discoverydb -t st -p 127.0.0.1 -o new", 0)
	before := takeSnapshot(t, h.dir)
	for _, c := range []struct {
		line string
		code int
		text string
	}{
		{"-m node -o delete -T ''", errInvalid, "-T or -p is empty"},
		{"-m node -o delete -p ''", errInvalid, "-T or -p is empty"},
		{"-m node -o delete iqn.2026-01.x:b", errInvalid, "unexpected argument 'iqn.2026-01.x:b'"},
		{"-m node -o delete -T iqn.2026-01.x:b -T iqn.2026-01.x:a", errInvalid, "-T is given twice"},
		{"-m node -o delete -I eth9", errNoMemory, "'eth9'"},
		{"-m node -o delete -p 127.0.0.1,2", errNone, "group tag 1"},
		{"-m node -o show -o delete", errInvalid, "-o delete and -o show"},
		{"-m node -l -o delete", errInvalid, "-l and -o delete"},
		{"-m node -L auto", errInvalid, "option auto"},
		{"-m node --log", errInvalid, "--login, --loginall, --logout"},
		{"-m node -l -u", errInvalid, "-u and -l"},
		{"-m node -o update -n node.startup -n node.conn[0].startup -v automatic", errInvalid, "-n is repeated"},
		{"-m node -o update -n node.startup -v automatic -n node.session.scan", errInvalid, "requires name and value"},
		{"-m node -o update -n node.startup -v automatic -n node.session.scan -v off", errInvalid, `"off" for node.session.scan`},
		{"-m node -o update -n node.startup -v auto", errInvalid, "manual or automatic or onboot"},
		{"-m node -o update -n node.session.auth.authmethod -v chap", errInvalid, "None or CHAP"},
		{"-m node -o update -n node.session.timeo.replacement_timeout -v 2m", errInvalid, "must be a number"},
		{"-m node -o update -n node.session.nr_sessions -v 2", errInvalid, "nr_sessions = 2 is not supported"},
		{"-m node -o update -n iface.transport_name -v iser", errInvalid, "iser is not supported"},
		{"-m node -o update -n node.conn[0].port -v 1", errInvalid, "cannot be changed"},
		{"-m session -u -T iqn.2026-01.x:b", errInvalid, "'-T' is not allowed"},
		{"-m session -u -r -1", errInvalid, "'-1' for -r"},
		{"-m discovery -t st -p 127.0.0.1 -I eth9", errNone, "'eth9'"},
		{"-m discoverydb -t st -p 127.0.0.1 -l", errInvalid, "add --discover"},
		{"-m discoverydb -o delete", errInvalid, "needs a discovery address"},
		{"-m iface -I eth9", errRecords, "'eth9'"},
		{"-m iface -I default -C ping -a 127.0.0.1", errNotSupp, "-C"},
	} {
		h.expect(c.line, c.code, c.text)
		if !maps.Equal(before, takeSnapshot(t, h.dir)) {
			t.Fatalf("iscsiadm %s changed the records", c.line)
		}
	}
}

// These forms worked in release 0.2.0. One action runs, and a warning names the rest.
func TestIgnoredPartsCauseWarnings(t *testing.T) {
	t.Parallel()
	a, h := newArray(t), newHost(t)
	h.write("iscsid.conf", patientConfig)
	a.serve(1, 1, target.Auth{}, "a")
	discover := "-m discovery -t st -p " + a.portals[0]
	h.expect(discover+" -n node.startup -v automatic", 0, "-n node.startup has no effect")
	h.expect(discover+" -o update -n node.startup -v automatic -l", 0, "no effect during a discovery", "successful")
	h.expect("-m node -R -u", 0, "Rescanning", "-u has no effect together with -R")
	h.expect("-m node -u -o delete", 0, "Logout of", "-o delete has no effect together with -u")
	h.hasRecords("1 a")
}
