package users

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/manual"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/feature/snapshots"
)

// recentPassword is how long a password authorizes the requests with api.BrowserRecentPassword.
const recentPassword = 10 * time.Minute

// NotForBrowsers returns the error for a request that is never allowed in the web console.
func NotForBrowsers(node string) *api.Error {
	return api.Errorf(api.CodeDenied, "run the corresponding command in a shell on "+node,
		"refused: this request is not allowed in the web console").WithReason(api.ReasonNotForBrowsers)
}

func errLocked(lock api.WebLock) error {
	why := map[api.WebLock]string{
		api.WebLockIdle:     "the session was idle",
		api.WebLockMoved:    "the session began on another node",
		api.WebLockNoQuorum: "you logged in while this node had no quorum",
	}[lock]
	return api.Errorf(api.CodeDenied, "enter your password", "%s, so a change needs your password", why).
		WithReason(api.ReasonPasswordRequired)
}

func (u *Users) requireRecentPassword(s *session) error {
	if s.lock != "" {
		return errLocked(s.lock)
	}
	if u.now().Sub(s.Verified) > recentPassword {
		return api.Errorf(api.CodeDenied, "enter your password",
			"this request needs a password that was entered within the last ten minutes").WithReason(api.ReasonPasswordRequired)
	}
	return nil
}

// Denied implements httpapi.RequestGuard.
func (u *Users) Denied(r *http.Request, route *api.Declaration, err error) {
	if c := httpapi.CallerOf(r.Context()); !c.Browser || u.limits.of(c.Certificate.Name).denials.Allow() {
		u.access.Denied(r, route, err)
	}
}

// Serve implements httpapi.RequestGuard. It applies the rules for browsers, and then passes the
// request on to the guard of package access.
func (u *Users) Serve(w http.ResponseWriter, r *http.Request, route *api.Declaration, h http.Handler) {
	c := httpapi.CallerOf(r.Context())
	if c.Browser {
		release, err := u.limits.admit(c.Principal.Name, route.Method != http.MethodGet)
		if err != nil {
			httpapi.WriteError(w, err)
			return
		}
		defer release()
	}
	var err error
	switch {
	case c.Browser:
		err = u.checkBrowser(w, r, route)
	case c.Certificate.Stamp != "" && route.Method != http.MethodGet: // forwarded by another node
		err = errLocked(api.WebLockNoQuorum)
	}
	if err != nil {
		u.Denied(r, route, err)
		httpapi.WriteError(w, err)
		return
	}
	switch {
	case c.Browser && route.Kind == api.KindEvents:
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		s := sessionOf(r.Context())
		u.Go(func() { u.cancelAtLogout(ctx, s, cancel) })
		r = r.WithContext(ctx)
	case c.Certificate.Role == httpapi.RoleSession && route.Method == http.MethodGet && route != api.RouteGetWebSession.Declaration:
		h = u.limits.queueRead(c.Principal.Name, h) // also on the leader, to which other nodes forward reads
	}
	u.access.Serve(w, r, route, h)
}

// cancelAtLogout closes a stream after a logout that is not in the cluster state. Package access
// closes the streams of all other invalid sessions.
func (u *Users) cancelAtLogout(ctx context.Context, s *session, cancel func()) {
	for u.Clock.Sleep(ctx, time.Second) == nil {
		_, closing := u.closing.Load(s.Family)
		if _, open := u.unrecorded.get(s.id); closing || s.lock == api.WebLockNoQuorum && !open {
			cancel()
		}
	}
}

// checkBrowser returns an error if the session may not make the request. It replaces the body of r.
func (u *Users) checkBrowser(w http.ResponseWriter, r *http.Request, route *api.Declaration) error {
	s := sessionOf(r.Context())
	switch {
	case route.Browser == api.BrowserNever:
		return NotForBrowsers(u.Self().Node)
	case route.Browser == api.BrowserAny:
		return nil
	case s.lock != "":
		return errLocked(s.lock)
	case (route == api.RouteSetUser.Declaration || route == api.RouteRemoveUser.Declaration) &&
		slices.Contains(pathParameters(route, r.URL.EscapedPath()), s.User):
		// The last administrator could otherwise leave the console without one.
		return api.Errorf(api.CodeDenied, "ask another administrator, or run the command in a shell on "+u.Self().Node,
			"refused: you cannot remove your own user or change its role in the web console").
			WithReason(api.ReasonNotForBrowsers)
	}
	want, err := u.confirmation(r, route)
	if err != nil {
		return err
	}
	if typed, _ := url.PathUnescape(r.Header.Get(api.HeaderConfirm)); want != "" && typed != want {
		w.Header().Set(api.HeaderConfirm, url.PathEscape(want))
		return errUnconfirmed("type %q to confirm this request", want)
	}

	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, httpapi.UserBodyLimit(route)))
	if err == nil {
		body, err = withOperator(route.Route, body, s.User)
	}
	if err != nil {
		return api.Errorf(api.CodeUsage, "", "read the request: %v", err)
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	if route.Confirm == api.ConfirmFence {
		if err := checkFenceAck(body); err != nil {
			return err
		}
	}
	if route.Browser == api.BrowserRecentPassword || overrides(route.Route, body) {
		if err := u.requireRecentPassword(s); err != nil {
			return err
		}
	}
	u.keepAlive(r.Context(), s, true)
	return nil
}

// overrides reports whether body overrides a safety rule. Like the router, it reads only the first
// JSON value.
func overrides(route api.Route, body []byte) bool {
	if _, can := route.In.(api.Overrider); !can {
		return false
	}
	q := reflect.New(reflect.TypeOf(route.In)).Interface().(api.Overrider)
	return json.NewDecoder(bytes.NewReader(body)).Decode(q) == nil && q.Overrides()
}

func errUnconfirmed(format string, args ...any) error {
	return api.Errorf(api.CodeRefused, "", format, args...).WithReason(api.ReasonConfirmRequired)
}

// confirmation returns the name that the user must type to confirm a request, or "" if the request
// needs no confirmation.
func (u *Users) confirmation(r *http.Request, route *api.Declaration) (string, error) {
	params := pathParameters(route, r.URL.EscapedPath())
	switch {
	case route.Confirm == api.ConfirmNothing, route.Confirm == api.ConfirmFence:
		return "", nil
	case route.Confirm == api.ConfirmVolumeOfLUN && len(params) == 2:
		return u.volumeOfLUN(params[0], params[1])
	case route.Confirm == api.ConfirmSnapshot && len(params) == 2:
		return u.snapshotName(params[0], params[1]), nil
	case route.Confirm == api.ConfirmID && len(params) == 2:
		return params[1], nil
	case len(params) > 0 && params[0] != "":
		return params[0], nil
	}
	return u.Identity.Get().Cluster, nil
}

// pathParameters returns the values of the route's parameters in path.
func pathParameters(route *api.Declaration, path string) (out []string) {
	segments := strings.Split(path, "/")
	for i, name := range strings.Split(route.Path, "/") {
		if strings.HasPrefix(name, "{") && i < len(segments) {
			value, _ := url.PathUnescape(segments[i]) // EscapedPath is always valid
			out = append(out, value)
		}
	}
	return out
}

// snapshotName returns the name of a snapshot that a request may identify by its ID.
func (u *Users) snapshotName(volume, snapshot string) string {
	u.Cluster().Read(func(v machines.View) {
		if _, s, err := snapshots.Find(v.Storage.Shared(), api.Principal{}, volume, snapshot); err == nil {
			snapshot = s.Name
		}
	})
	return snapshot
}

func (u *Users) volumeOfLUN(target, number string) (name string, err error) {
	iqn, err := u.targets.TargetIQN(target)
	if err != nil {
		return "", err
	}
	if n, err := strconv.Atoi(number); err == nil {
		u.Cluster().Read(func(v machines.View) {
			s := v.Storage.Shared()
			if t := s.Targets[iqn]; t != nil && t.LUNs[n] != nil && s.Volumes[t.LUNs[n].Volume] != nil {
				name = s.Volumes[t.LUNs[n].Volume].Name
			}
		})
	}
	if name == "" {
		return "", api.Errorf(api.CodeNotFound, "clusteradm lun list", "LUN %q of target %s not found", number, iqn)
	}
	return name, nil
}

// withOperator returns the body with user in the field that records who has made the request, if
// the route's document has such a field.
func withOperator(route api.Route, body []byte, user string) ([]byte, error) {
	if route.In == nil {
		return body, nil
	}
	field := "operator"
	if _, lock := route.In.(api.ServiceLock); lock {
		field = "by"
	} else if _, has := reflect.TypeOf(route.In).FieldByName("Operator"); !has {
		return body, nil
	}
	var given map[string]json.RawMessage
	if len(body) > 0 {
		if err := json.Unmarshal(body, &given); err != nil {
			return nil, err
		}
	}
	doc := map[string]any{field: user}
	for name, value := range given {
		if !strings.EqualFold(name, field) { // encoding/json matches names in the same way
			doc[name] = value
		}
	}
	return json.Marshal(doc)
}

// checkFenceAck refuses the shortcuts that the API offers to scripts.
func checkFenceAck(body []byte) error {
	var q api.FenceAck
	switch err := json.Unmarshal(body, &q); {
	case err != nil:
		return api.Errorf(api.CodeUsage, "", "read the request: %v", err)
	case q.Confirm != manual.Word:
		return errUnconfirmed("type %q to confirm that the node was reset", manual.Word)
	case q.Epoch == 0:
		return errUnconfirmed("the confirmation must name the epoch of the fence that you have seen")
	case strings.TrimSpace(q.Reason) == "":
		return errUnconfirmed("describe how you have reset the node")
	}
	return nil
}
