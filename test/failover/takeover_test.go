package failover

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// takeover sets the takeover mode of a portal address.
func (r *rig) takeover(node, addr, mode string) {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), 30*time.Second)
	defer cancel()
	if _, err := api.Post[api.Done](ctx, r.Leader().API(), api.PathPortals+"/"+url.PathEscape(node)+"/"+addr+
		"/takeover", api.PortalTakeover{Mode: mode}); err != nil {
		r.t.Fatal(err)
	}
}

// TestAddressesMove (F27) checks that a floating address follows the volume's primary, so that an
// initiator with a single path can reconnect. It also checks that connections to a lost machine's
// address are refused for a while, and that the address is released when the machine returns.
func TestAddressesMove(t *testing.T) {
	r := newRig(t, 3, 3)
	const vip = "10.81.0.50"
	r.takeover("n1", vip, "serve")
	r.takeover("n1", r.Node("n1").IP, "rst")
	var s *initiator.Session
	defer func() {
		if s != nil {
			s.Cut()
		}
	}()
	// through reads the volume at the floating address, logging in again if necessary.
	through := func(what string) {
		t.Helper()
		r.Wait(what+": the volume at "+vip, 60*time.Second, func() (bool, string) {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			var err error
			if s == nil || s.Err() != nil {
				s, err = initiator.Login(ctx, vip+":3260", r.iqn,
					initiator.Config{InitiatorName: "iqn.2026-11.io.blockhouse:client.single", Dial: r.client.Node().Dial})
			}
			if err != nil {
				return false, err.Error()
			}
			d, err := s.OpenLUN(ctx, r.lun)
			if err == nil {
				err = d.ReadAt(ctx, make([]byte, 4096), 0)
			}
			if err != nil { // another node is primary; reconnect, as a single-path initiator does
				s.Cut()
			}
			return err == nil, fmt.Sprint(err)
		})
	}
	through("at first")
	for _, to := range []string{"n2", "n1"} {
		r.handover(to)
		through("served by " + to)
		r.Wait("the address is at "+to, 30*time.Second, func() (bool, string) {
			out, err := r.port[to].Node().Run("ip", "-4", "-o", "addr", "show", "to", vip)
			return err == nil && out != "", out
		})
	}

	if !testproc.Selected(t, testproc.Soak) {
		return // losing and recovering a machine is slow
	}
	r.port["n1"].Down()
	through("without n1")
	refused := func() error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		c, err := r.client.Node().Dial(ctx, "tcp", r.Node("n1").IP+":3260")
		if err == nil {
			_ = c.Close()
		}
		return err
	}
	r.Wait("connections to the lost machine are refused", 30*time.Second, func() (bool, string) {
		err := refused()
		return err != nil && strings.Contains(err.Error(), syscall.ECONNREFUSED.Error()), fmt.Sprint(err)
	})
	r.port["n1"].Up()
	r.healthy(120 * time.Second)
	r.Wait("the machine has its address again", 60*time.Second, func() (bool, string) {
		err := refused()
		return err == nil, fmt.Sprint(err)
	})
	through("with n1 again")
}
