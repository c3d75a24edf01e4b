package failover

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// probeLUN probes a logical unit as a multipath host does. Any SCSI status is acceptable.
func probeLUN(ctx context.Context, s *initiator.Session, lun scsi.LUN) error {
	inq, ready := scsi.InquiryCDB(255), scsi.TestUnitReady()
	if _, err := s.Exec(ctx, lun, inq.Bytes(), scsi.DirIn, nil, make([]byte, 255)); err != nil {
		return err
	}
	_, err := s.Exec(ctx, lun, ready.Bytes(), scsi.DirNone, nil, nil)
	return err
}

// TestLoginStorm (F28) makes 64 initiators lose their sessions with a node and log in again, all at
// the same time. Each initiator probes 8 logical units.
func TestLoginStorm(t *testing.T) {
	const hosts, luns = 64, 8
	r := newRig(t, 3, 3)
	for i := 1; i < luns; i++ {
		if _, err := api.Post[api.LUN](t.Context(), r.Leader().API(), api.PathLUNs, api.LUNCreate{Target: r.iqn,
			Volume: fmt.Sprint("more", i), Size: 1 << 20, BlockSize: 4096, Replicas: 2, LUN: int(r.lun) + i}); err != nil {
			t.Fatal(err)
		}
	}
	p := r.primary()
	login := func(host int) (*initiator.Session, error) {
		ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
		defer cancel()
		for {
			s, err := initiator.Login(ctx, p.IP+":3260", r.iqn,
				initiator.Config{InitiatorName: fmt.Sprintf("iqn.2026-11.io.blockhouse:storm.%d", host),
					Dial: r.client.Node().Dial})
			for i := 0; i < luns && err == nil; i++ {
				err = probeLUN(ctx, s, r.lun+scsi.LUN(i))
			}
			if err == nil {
				return s, nil
			}
			if s != nil {
				s.Cut()
			}
			select {
			case <-time.After(50 * time.Millisecond):
			case <-ctx.Done():
				return nil, err
			}
		}
	}
	sessions := make([]*initiator.Session, hosts)
	storm := func() []time.Duration {
		var wg sync.WaitGroup
		took := make([]time.Duration, hosts)
		began := time.Now()
		for i := range sessions {
			wg.Go(func() {
				s, err := login(i)
				if err != nil {
					t.Errorf("host %d: %v", i, err)
				}
				sessions[i], took[i] = s, time.Since(began)
			})
		}
		wg.Wait()
		return took
	}
	defer func() {
		for _, s := range sessions {
			if s != nil {
				s.Cut()
			}
		}
	}()
	storm()
	if t.Failed() {
		return
	}
	r.led.Load(4, 2, 2*time.Millisecond)
	time.Sleep(200 * time.Millisecond)
	r.led.Mark()
	r.signal(p, syscall.SIGKILL)
	for _, s := range sessions {
		<-s.Done()
	}
	took := storm()
	gap := r.awaitSteadyIO(60 * time.Second)
	r.settle()
	t.Logf("PROOF %d sessions of %d LUNs are back after %v at most (goal 10s); another client stalled for %v",
		hosts, luns, slices.Max(took).Round(time.Millisecond), gap.Round(time.Millisecond))
	if slices.Max(took) > 50*time.Second {
		t.Error("that is too long")
	}
}
