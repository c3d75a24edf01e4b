package cluster

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// Caller makes requests as one caller, and checks their results.
type Caller struct {
	*api.Client
	t testing.TB
}

// NewCaller returns a Caller that reports to t.
func NewCaller(t testing.TB, client *api.Client) Caller { return Caller{client, t} }

// Try repeats a request while a busy machine keeps it from reaching a leader.
func (c Caller) Try(method, path string, in, out any) error {
	for end := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		err := c.Do(c.t.Context(), method, path, in, out)
		if err == nil || !NotDelivered(err) || time.Now().After(end) {
			return err
		}
	}
}

// NotDelivered reports whether a request failed before any leader could decide it.
func NotDelivered(err error) bool {
	code := api.AsError(err).Code
	return code == api.CodeUnreachable || code == api.CodeNoQuorum
}

// OK fails the test unless the request succeeds.
func (c Caller) OK(method, path string, in, out any) {
	c.t.Helper()
	if err := c.Try(method, path, in, out); err != nil {
		c.t.Fatalf("%s %s %+v: %v", method, path, in, err)
	}
}

// CreateVolume creates a volume and returns it.
func (c Caller) CreateVolume(q api.VolumeCreate) (v api.Volume) {
	c.t.Helper()
	c.OK("POST", api.PathVolumes, q, &v)
	return v
}

// Fails expects an error with the code and the reason in want, for example "refused no_nodes".
func (c Caller) Fails(want, method, path string, in any) api.Error {
	c.t.Helper()
	var got api.Error
	if err := c.Try(method, path, in, nil); err != nil {
		got = *api.AsError(err)
	}
	if strings.TrimSpace(fmt.Sprint(got.Code, " ", got.Reason)) != want {
		c.t.Errorf("%s %s %+v: got %+v, want %s", method, path, in, JSON(got), want)
	}
	return got
}

// ListVolumes returns the names that a query for volumes finds, and the list.
func (c Caller) ListVolumes(query string) (string, api.List[api.Volume]) {
	c.t.Helper()
	var l api.List[api.Volume]
	c.OK("GET", api.PathVolumes+"?"+query, nil, &l)
	var names []string
	for _, v := range l.Items {
		names = append(names, v.Name)
	}
	return strings.Join(names, " "), l
}
