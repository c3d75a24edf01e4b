package resource

import (
	"net"
	"strconv"
	"testing"
)

func TestAWildcardListenerTakesThePortOfADatabase(t *testing.T) {
	t.Parallel()
	for address, taken := range map[string]bool{":0": true, "0.0.0.0:0": true, "127.0.0.1:0": false} {
		l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() })
		port := strconv.Itoa(l.Addr().(*net.TCPAddr).Port)
		for bind, conflicts := range map[string]bool{"192.0.2.50": taken, "0.0.0.0": false} {
			r := ordered(spec(of("mariadb", "sql", "datadir", "/srv/db", "bind-address", bind)).Resources, "")[0]
			if err := mariadb.portProblem(r, "port     "+port+"\n"); (err != nil) != conflicts {
				t.Errorf("a listener at %s and the address %s give the error %v", address, bind, err)
			}
		}
	}
}

func TestReportsAServerWithoutNetworking(t *testing.T) {
	t.Parallel()
	for option, want := range map[[2]string]int{{"port", "3306"}: 1, {"skip-networking", ""}: 0, {"bind-address", ""}: 0} {
		s := spec(of("mariadb", "sql", "datadir", "/srv/db", "bind-address", "192.0.2.50", option[0], option[1]))
		i := inspection{job: job{placed: ordered(s.Resources, "")[0], degraded: new([]string)}, kind: mariadb,
			values: map[string]string{"skip-networking": "ON"}}
		if i.checkListening(); len(*i.degraded) != want {
			t.Errorf("with the option %q, the check reports %q", option, *i.degraded)
		}
	}
}
