package rgmanager

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func withServices(t *testing.T, rm string) *clusterconf.Config {
	t.Helper()
	return parse(t,
		"x", []byte(`<cluster name="c" config_version="1"><clusternodes><clusternode name="n1" nodeid="1"/></clusternodes><rm>`+rm+`</rm></cluster>`))
}

func TestSettingsAreImportedOrReported(t *testing.T) {
	t.Parallel()
	list, notes := Read(withServices(t, `<resources><script name="s" file="/opt/s"><action name="stop" timeout="10M"/></script></resources>
		<service name="a" recovery="Relocate" max_restarts="2" restart_expire_time="1h 30m" hardrecovery="1">
			<netfs name="share" host="nas" export="/data" fstype="CIFS" mountpoint="/mnt" no_unmount="1"><action name="status" timeout="5"/></netfs>
			<script ref="s"><action name="status" timeout="90" interval="30s" depth="*"/><action name="start" timeout="2d"/></script>
		</service><service name="数据库"><script ref="s"/></service>`), true)
	if len(list) != 1 {
		t.Fatal(list, notes)
	}
	s := list[0].Spec
	if want := (service.Timeouts{Start: service.MaxTimeout, Stop: 10 * time.Minute,
		Check: 90 * time.Second}); s.Resources[1].Timeouts != want ||
		s.Resources[0].Timeouts.Check != 0 || s.Interval != 30*time.Second || s.Window != 90*time.Minute ||
		s.Recovery != service.Relocate || s.Resources[0].Params["device"] != "//nas/data" {
		t.Errorf("got %+v", s)
	}
	for _, want := range []string{"hardrecovery=1", "no_unmount=1", "depth=*", "timeout=2d", "timeout=5",
		"needs a name with ASCII"} {
		if !strings.Contains(fmt.Sprint(notes), want) {
			t.Errorf("no note has %q: %v", want, notes)
		}
	}
}

// Each service here has its own domain and shared resource, and depends on the next one.
func TestReadingGrowsLinearly(t *testing.T) {
	t.Parallel()
	cost := func(n int) time.Duration {
		var domains, resources, services strings.Builder
		for i := range n {
			fmt.Fprintf(&domains, `<failoverdomain name="d%d"/>`, i)
			fmt.Fprintf(&resources, `<script name="r%d" file="/opt/s"/>`, i)
			fmt.Fprintf(&services,
				`<service name="s%d" domain="d%[1]d" depend="service:s%d"><script ref="r%[1]d"/></service>`, i, i+1)
		}
		c := withServices(t,
			fmt.Sprintf(`<failoverdomains>%s</failoverdomains><resources>%s</resources>%s<service name="s%d"><script ref="r0"/></service>`,
				&domains, &resources, &services, n))
		return testproc.Cost(t, func() {
			if list, _ := Read(c, false); len(list) != n+1 || list[n].Spec.Name != "s0" {
				t.Fatalf("%d of %d services were read", len(list), n+1)
			}
		})
	}
	// Quadratic growth would give 400.
	if small, large := cost(50), cost(1000); large > 100*small {
		t.Errorf("20 times the services cost %v instead of %v", large, small)
	}
}
