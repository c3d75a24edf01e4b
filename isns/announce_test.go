package isns

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// isnsd starts the open-isns server, configured so that every client can discover everything.
func isnsd(t *testing.T) (addr string) {
	testproc.Need(t, "isnsd")
	addr = testproc.FreeAddr(t)
	dir := t.TempDir()
	conf := filepath.Join(dir, "conf")
	text := fmt.Sprintf("SourceName=isns.server\nBindAddress=%s\nPIDFile=%s/pid\nDatabase=%s/db\nControlSocket=%s/control\nSecurity=0\nSLPRegister=0\nDefaultDiscoveryDomain=1\nRegistrationPeriod=10m\n",
		addr, dir, dir, dir)
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	testproc.Start(t, testproc.Spec{Name: "isnsd", Args: []string{"isnsd", "-f", "-c", conf}})
	testwait.Until(t, "isnsd listens", time.Minute, func() error {
		c, err := net.Dial("tcp", addr)
		if err == nil {
			_ = c.Close()
		}
		return err
	})
	return addr
}

// Our server and the open-isns server interpret an announcement in the same way.
func TestAnnouncement(t *testing.T) {
	t.Parallel()
	e := newDB().Entities["isns:cluster"]
	for name, addr := range map[string]string{"isnsd": isnsd(t), "ours": serve(t, New(Rules{Period: 600})).addr} {
		for range 2 { // the second announcement replaces the first
			if _, err := Ask(t.Context(), addr, e.Announcement("array1")); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
		got, err := Targets(t.Context(), addr, "iqn.x:host")
		if err != nil || fmt.Sprint(got) != "[{iqn.x:one 192.0.2.10:3260 1} {iqn.x:two 192.0.2.11:3260 2}]" {
			t.Errorf("%s: %v, %v", name, got, err)
		}
		if _, err := Ask(t.Context(), addr, Withdrawal("iqn.x:one", "array1")); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		r, err := Ask(t.Context(), addr, &wire.Message{Function: wire.DevAttrQry,
			Attrs: []wire.Attr{wire.Str(wire.NodeName, "iqn.x:host"), wire.Num(wire.NodeType, 1),
				wire.Ask(wire.Delimiter)}})
		if err != nil && !strings.Contains(err.Error(), "no such entry") || err == nil && len(r.Attrs) > 2 {
			t.Errorf("%s, after it was withdrawn: %+v, %v", name, r, err)
		}
	}
}
