package testnet

import (
	"io"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testproc"
)

func TestFaultsSelectTraffic(t *testing.T) {
	testproc.NeedRoot(t, "to create a tap device")
	t.Parallel()
	n := New(t)
	br := n.Bridge("10.99.0.254/24")
	client, server := br.Attach(n.Node("client"), "10.99.0.1/24"), br.Attach(n.Node("server"), "10.99.0.2/24")
	first, second := echo(t, server.Node(), "10.99.0.2:7001"), echo(t, server.Node(), "10.99.0.2:7002")
	const short, long = 300 * time.Millisecond, time.Minute
	exchange := func(addr string, size int, limit time.Duration) error {
		c, err := client.Node().Dial(t.Context(), "tcp4", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		c.SetDeadline(time.Now().Add(limit))
		if _, err := c.Write(make([]byte, size)); err != nil {
			return err
		}
		_, err = io.ReadFull(c, make([]byte, size))
		return err
	}

	for name, drop := range map[string]func(Traffic) *Fault{"sent": server.DropSent, "received": server.DropReceived} {
		f := drop(Traffic{Port: 7001, LargerThan: 1400})
		if err := exchange(first, 100, long); err != nil {
			t.Errorf("%s: small packets: %v", name, err)
		}
		if err := exchange(second, 4096, long); err != nil {
			t.Errorf("%s: another port: %v", name, err)
		}
		if exchange(first, 4096, short) == nil {
			t.Errorf("%s: large packets passed", name)
		}
		f.Heal()
	}

	defer server.Delay(Traffic{Port: 7001}, short).Heal()
	began := time.Now()
	if err := exchange(first, 4096, long); err != nil || time.Since(began) < 2*short {
		t.Errorf("two delayed round trips took %v: %v", time.Since(began), err)
	}
}
