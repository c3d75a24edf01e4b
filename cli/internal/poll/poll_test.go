package poll

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

var (
	down     = api.Errorf(api.CodeUnreachable, "", "down")
	election = api.Errorf(api.CodeNoQuorum, "", "no leader")
	limited  = api.Errorf(api.CodeRefused, "", "slow down").WithReason(api.ReasonRateLimit)
	denied   = api.Errorf(api.CodeDenied, "", "denied")
	missing  = api.Errorf(api.CodeNotFound, "", "missing")
	broken   = api.Errorf(api.CodeInternal, "", "cut off")
	errHang  = errors.New("the request gets no response")
)

func TestUntil(t *testing.T) {
	for name, c := range map[string]struct {
		loop      Loop
		responses []any // the last one repeats
		want      error
		expired   bool
		requests  int
	}{
		"restart and election":    {responses: []any{"busy", broken, down, down, election, limited, "done"}, requests: 7},
		"denial":                  {responses: []any{"busy", down, denied}, want: denied, requests: 3},
		"deleted object":          {responses: []any{"busy", missing}, want: missing, requests: 2},
		"unknown route":           {responses: []any{broken}, want: broken, requests: 1},
		"lasting internal error":  {responses: []any{"busy", broken}, want: broken, requests: 2 + maxInternal},
		"wrong address":           {Loop{FirstMustSucceed: true}, []any{down}, down, false, 1},
		"outage beyond patience":  {Loop{Patience: 3 * time.Second}, []any{"busy", down}, down, false, 4},
		"outages within patience": {Loop{Patience: 2 * time.Second}, []any{down, "busy", down, "busy", down, "done"}, nil, false, 6},
		"hung request":            {Loop{Request: time.Second}, []any{errHang, "done"}, nil, false, 2},
		"timeout":                 {responses: []any{down, "busy"}, expired: true, requests: 10},
		"timeout in an outage":    {responses: []any{"busy", down, errHang}, want: down, expired: true, requests: 3},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 9500*time.Millisecond)
				defer cancel()
				c.loop.Interval = time.Second
				requests := 0
				_, err := Until(ctx, c.loop, func(ctx context.Context) (string, error) {
					requests++
					switch r := c.responses[min(requests, len(c.responses))-1].(type) {
					case string:
						return r, nil
					case *api.Error:
						return "", r
					}
					<-ctx.Done()
					return "", api.Errorf(api.CodeTimeout, "", "%v", errHang)
				}, func(s string) (bool, error) { return s == "done", nil })
				expired := AsExpired(err)
				if expired != nil {
					err = expired.Last
				}
				if !errors.Is(err, c.want) || (expired != nil) != c.expired || requests != c.requests {
					t.Errorf("got %v (expired: %v) after %d requests", err, expired, requests)
				}
			})
		})
	}
}
