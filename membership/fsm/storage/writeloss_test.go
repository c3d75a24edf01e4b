package storage

import (
	"fmt"
	"reflect"
	"testing"
)

func TestWriteLoss(t *testing.T) {
	t.Parallel()
	var crowd []string
	for i := range maxSettled {
		crowd = append(crowd, fmt.Sprint("host", i))
	}
	for name, end := range map[string]func(l *lab, epoch uint64){
		"its end":         func(l *lab, epoch uint64) { l.must(LossSettle{UUID: volID, Epoch: epoch, End: true}) },
		"too many hosts":  func(l *lab, epoch uint64) { l.must(LossSettle{UUID: volID, Epoch: epoch, Initiators: crowd}) },
		"a restore":       func(l *lab, _ uint64) { l.Resume() },
		"a forced quorum": func(l *lab, _ uint64) { l.RollBack(1000, addEpochs) },
	} {
		l := newLab(t)
		change := func(lost bool) uint64 {
			next := l.vol().Config.Clone()
			next.Epoch++
			l.must(VolumeCAS{Request: fmt.Sprint(next.Epoch), Epoch: next.Epoch - 1, Config: next, LostWrites: lost})
			return next.Epoch
		}
		earlier := change(true)
		l.must(LossSettle{UUID: volID, Epoch: earlier, Initiators: []string{"c"}})
		epoch := change(true)
		l.must(LossSettle{UUID: volID, Epoch: earlier, End: true})
		l.must(LossSettle{UUID: volID, Epoch: epoch, Initiators: []string{"b"}})
		change(false)
		l.must(LossSettle{UUID: volID, Epoch: epoch, Initiators: []string{"a", "b"}})
		if got, want := l.vol().WriteLoss, (&WriteLoss{epoch, []string{"a", "b"}}); !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, want %+v", got, want)
		}
		if end(l, epoch); l.vol().WriteLoss != nil {
			t.Errorf("the loss is still recorded after %s", name)
		}
	}
}
