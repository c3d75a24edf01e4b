package target

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/scsi"
)

func TestFlushAfterLostWrites(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ lost, scans, fails bool }{
		"a host that has continued": {lost: true, fails: true},
		"a host that has restarted": {lost: true, scans: true},
		"a cache that was empty":    {},
	} {
		l := lunOf(t, 1)
		l.Serving = Serving{Lease: 1, PowerLost: true, WritesLost: c.lost}
		b := newBench(t, Options{}, l)
		host := b.ready(loginOpt{})
		flush, err := scsi.Build(scsi.OpSynchronizeCache10, scsi.NoSA)
		if err != nil {
			t.Fatal(err)
		}
		if c.scans {
			host.do(1, scsi.InquiryCDB(96), nil, 96).want(t, name, scsi.StatusGood, 0, 0)
		}
		if c.fails {
			host.do(1, flush, nil, 0).want(t, name, scsi.StatusCheckCondition, scsi.HardwareError, scsi.ASCWriteError)
		}
		host.do(1, flush, nil, 0).want(t, name, scsi.StatusGood, 0, 0)
		host = b.ready(loginOpt{isid: [6]byte{0x80, 9, 9, 9}})
		host.do(1, flush, nil, 0).want(t, name+", with a new ISID", scsi.StatusGood, 0, 0)
	}
}
