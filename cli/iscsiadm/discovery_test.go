package iscsiadm

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/target"
)

// patientConfig keeps a busy machine from failing a discovery or a login.
const patientConfig = "node.conn[0].timeo.login_timeout = 120\ndiscovery.sendtargets.timeo.login_timeout = 120\n"

// array is a target server without disks, whose targets a test can replace.
type array struct {
	*testing.T
	server  *target.Server
	portals []string
}

func newArray(t *testing.T) *array {
	server, err := target.New(target.Options{NopInterval: -1})
	must(t, err)
	t.Cleanup(func() { must(t, server.Close()) })
	return &array{t, server, []string{testproc.FreeAddr(t), testproc.FreeAddr(t)}}
}

// serve offers the targets iqn.2026-01.x:NAME at the first n portals.
func (a *array) serve(n int, tag uint16, auth target.Auth, names ...string) {
	var conf target.Config
	for _, name := range names {
		x := target.Target{IQN: "iqn.2026-01.x:" + name, TPGT: tag, RelPort: 1, Auth: auth,
			ACL: target.ACL{Names: []string{hostName}}}
		for _, p := range a.portals[:n] {
			x.Portals = append(x.Portals, netip.MustParseAddrPort(p))
		}
		conf.Targets = append(conf.Targets, x)
	}
	must(a, a.server.Apply(conf))
}

// hasRecords checks the tag and the name's last part of all node records, such as "1 a, 1 b".
func (h *host) hasRecords(want string) {
	h.Helper()
	var got []string
	for l := range strings.Lines(h.exec("-m", "node").out) {
		_, rest, _ := strings.Cut(strings.TrimSpace(l), ",")
		got = append(got, strings.Replace(rest, "iqn.2026-01.x:", "", 1))
	}
	if strings.Join(got, ", ") != want {
		h.Fatalf("the records are %q, want %q", got, want)
	}
}

func TestRecordsFollowDiscovery(t *testing.T) {
	t.Parallel()
	a, h := newArray(t), newHost(t)
	h.write("iscsid.conf", patientConfig)
	discover, recordB := "-m discovery -t st -p "+a.portals[0], "-m node -T iqn.2026-01.x:b -p "+a.portals[0]
	a.serve(1, 1, target.Auth{}, "a", "b")
	h.expect(discover+" -o nonpersistent", 0, "x:a\n", "x:b\n")
	h.expect("-m discovery", errNone)
	h.expect("-m node -T iqn.2026-01.x:static -p 127.0.0.1,9 -o new", 0)
	h.expect(discover, 0)
	h.expect(recordB+" -o new", 0)
	h.hasRecords("1 a, 1 b, 9 static")

	a.serve(1, 1, target.Auth{}, "b", "c")
	h.expect(discover+" -o new", 0)
	h.hasRecords("1 a, 1 b, 1 c, 9 static")
	a.serve(1, 1, target.Auth{}, "b", "d")
	h.expect(discover+" -o delete", 0)
	h.hasRecords("1 b, 9 static")

	// A plain discovery applies a changed iscsid.conf and keeps updates, even when the tag changes.
	h.expect(recordB+" -o update -n node.startup -v manual -n node.session.auth.username -v shop", 0)
	h.write("iscsid.conf", patientConfig+"node.startup = automatic\nnode.session.cmds_max = 64\n")
	a.serve(1, 2, target.Auth{}, "b")
	h.expect(discover, 0)
	h.hasRecords("2 b, 9 static")
	h.expect(recordB, 0, "node.startup = manual\n", "username = shop\n", "cmds_max = 64\n")
	h.expect(discover+" -o update", 0)
	h.expect(recordB, 0, "node.startup = automatic\n", "username = <empty>\n")

	h.expect("-m discovery -o delete -p "+a.portals[0], 0)
	h.hasRecords("9 static")
}

func TestRecordOfSessionIsNeverDeleted(t *testing.T) {
	t.Parallel()
	a, h := newArray(t), newHost(t)
	h.write("iscsid.conf", patientConfig)
	discover := "-m discovery -t st -p " + a.portals[0]
	a.serve(1, 1, target.Auth{}, "a")
	h.expect(discover+" -l", 0, "successful")
	h.expect("-m node -o delete", errExists, "a session is using it")
	h.expect("-m session -r 1 -o delete", errExists, "a session is using it")
	a.serve(1, 1, target.Auth{}, "b")
	h.expect(discover, 0, "a session is using it")
	h.hasRecords("1 a, 1 b")
	h.expect("-m discoverydb -t st -o delete -p "+a.portals[0], 0, "a session is using it")
	h.hasRecords("1 a")
	h.expect("-m node -u", 0)
	h.expect("-m node -o delete", 0)
}

// Earlier releases stored few settings, did not validate them, and could store a portal twice.
func TestRecordsOfEarlierReleases(t *testing.T) {
	t.Parallel()
	a, h := newArray(t), newHost(t)
	h.write("iscsid.conf", patientConfig)
	a.serve(1, 1, target.Auth{Accounts: []target.Account{{Name: "u", Secret: target.Secret("secretsecret12")}}}, "a")
	host, port, _ := strings.Cut(a.portals[0], ":")
	dir := "nodes/iqn.2026-01.x:a/" + host + "," + port
	h.write("send_targets/"+host+","+port+"/st_config", "# BEGIN RECORD 2.1.8\ndiscovery.type = sendtargets\n# END RECORD\n")
	h.write(dir+",1/default",
		"# BEGIN RECORD 2.1.8\nnode.startup = auto\nnode.discovery_address = "+host+"\nnode.discovery_port = "+port+
			"\nnode.discovery_type = sendtargets\nnode.session.auth.authmethod = chap\nnode.session.auth.username = u\n"+
			"node.session.auth.password = secretsecret12\nnode.session.auth.username_in = "+
			"\nnode.conn[0].timeo.login_timeout = 120\n# END RECORD\n")
	h.expect("-m discoverydb -P 1", 0, port+"\nTarget: iqn.2026-01.x:a\n")
	h.expect("-m node -l", 0, "successful", `"auto" for node.startup`)

	h.write(dir+",-1/default", "node.session.timeo.replacement_timeout = 7\n")
	h.expect("-m discovery -t st -p "+a.portals[0], 0)
	h.hasRecords("1 a")
	h.expect("-m node -o show", 0, "authmethod = CHAP\n", "replacement_timeout = 7\n")
}
