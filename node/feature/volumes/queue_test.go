package volumes

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// TestQueue checks that only a few of a hundred simultaneous changes run at a time, in arrival
// order. A change that waits for a dead node delays the others only briefly.
func TestQueue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var q queue
		var mu sync.Mutex
		var order []int
		running, most := 0, 0
		for i := range 100 {
			go func() {
				leave, err := q.enter(t.Context())
				if err != nil {
					t.Error(err)
					return
				}
				defer leave()
				mu.Lock()
				order = append(order, i)
				running++
				most = max(most, running)
				mu.Unlock()
				time.Sleep(time.Duration(50+i) * time.Millisecond)
				mu.Lock()
				running--
				mu.Unlock()
			}()
			synctest.Wait()
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if most != queueSlots || !slices.IsSorted(order) || len(order) != 100 {
			t.Errorf("%d at a time, in the order %v", most, order)
		}

		for range queueSlots {
			go func() {
				leave, err := q.enter(t.Context())
				if err != nil {
					t.Error(err)
					return
				}
				time.Sleep(time.Minute)
				leave()
			}()
		}
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var ae *api.Error
		if _, err := q.enter(ctx); !errors.As(err, &ae) || ae.Code != api.CodeTimeout {
			t.Errorf("past its deadline: %v", err)
		}
		began := time.Now()
		leave, err := q.enter(t.Context())
		if err != nil || time.Since(began) > maxSlotTime {
			t.Errorf("%v after %v", err, time.Since(began))
		}
		leave()
		time.Sleep(time.Hour)
		if len(q.slots) != 0 {
			t.Errorf("%d places are lost", len(q.slots))
		}
	})
}
