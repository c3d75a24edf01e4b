package logging

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// TestRepeats checks that a warning that occurs ten times a second is logged immediately, and then
// once a minute with a count. Other warnings are not delayed, and messages below warning level are
// always logged.
func TestRepeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.DebugLevel)
		l := zap.New(withoutRepeats(core, repeatInterval))
		for i := range 1500 { // two and a half minutes
			by := l.With(zap.String("node", "n1"))
			by.Warn("no answer", zap.Error(fmt.Errorf("read 127.0.0.1:%d: reset", 40000+i)), zap.Int("try", i))
			if i == 700 {
				by.Warn("no answer", zap.Error(errors.New("refused")))
				l.Warn("no answer", zap.String("node", "n2"), zap.Error(errors.New("refused")))
				by.Info("here")
				by.Info("here")
			}
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(10 * time.Minute)
		l.Warn("no answer", zap.String("node", "n2"), zap.Error(errors.New("refused")))

		var got []string
		sum := int64(0)
		for _, e := range logs.All() {
			m := e.ContextMap()
			times, _ := m["times"].(int64)
			sum += times
			got = append(got, strings.TrimSpace(fmt.Sprint(e.Message, " ", m["node"], " ", times > 0)))
		}
		want := []string{"no answer n1 false", "no answer n1 true", "no answer n1 false", "no answer n2 false",
			"here n1 false", "here n1 false",
			"no answer n1 true", "no answer n1 true", "no answer n2 false"}
		if fmt.Sprint(got) != fmt.Sprint(want) || sum != 1499 {
			t.Errorf("%d times, written was\n%q, want\n%q", sum, got, want)
		}
	})
}
