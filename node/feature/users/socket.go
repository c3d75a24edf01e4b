package users

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/webipc"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// maxCall limits the body of a request that the worker makes itself, in bytes.
const maxCall = 8 << 10

// workerCalls has the handlers of the worker's own requests, by name.
var workerCalls = map[string]struct {
	handle       func(*Users, *call) (any, error)
	needsSession bool
}{
	webipc.Ready:       {(*Users).workerReady, false},
	webipc.Salt:        {(*Users).salt, false},
	webipc.Login:       {(*Users).login, false},
	webipc.Link:        {(*Users).linkInfo, false},
	webipc.Enter:       {(*Users).enter, false},
	webipc.Continue:    {(*Users).continueSession, false},
	webipc.Logout:      {(*Users).logout, true},
	webipc.Unlock:      {(*Users).unlock, true},
	webipc.Touch:       {(*Users).touch, true},
	webipc.SetPassword: {(*Users).setPassword, true},
	webipc.TOTPBegin:   {(*Users).totpBegin, true},
	webipc.TOTPEnable:  {(*Users).totpEnable, true},
	webipc.TOTPDisable: {(*Users).totpDisable, true},
}

// serveWorker serves the socket of the web worker. The worker has no rights of its own, so it can
// do only what the sessions that pass through it may do.
func (u *Users) serveWorker(w http.ResponseWriter, r *http.Request) {
	// Other processes may run under the worker's account, in particular if that is nobody.
	if cred, ok := r.Context().Value(httpapi.KeyCred).(*unix.Ucred); !ok || cred.Pid != u.worker.pid.Load() {
		httpapi.WriteError(w, api.Errorf(api.CodeDenied, "", "only the web worker may use this socket"))
		return
	}
	address, token := "", r.Header.Get(webipc.HeaderSession)
	if ip, err := netip.ParseAddr(r.Header.Get(webipc.HeaderAddress)); err == nil {
		address = ip.WithZone("").String()
	}
	r.RemoteAddr = net.JoinHostPort(address, "0")
	r.Header.Del(webipc.HeaderSession)

	if name, own := strings.CutPrefix(r.URL.Path, webipc.Prefix); own {
		r.Body = http.MaxBytesReader(w, r.Body, maxCall)
		out, err := u.handleCall(&call{Request: r, reply: w.Header(), name: name, address: address, token: token})
		if err != nil {
			httpapi.WriteError(w, err)
			return
		}
		httpapi.WriteJSON(w, http.StatusOK, out)
		return
	}
	s, err := u.authenticate(r.Context(), token)
	if err != nil {
		w.Header().Set("Connection", "close") // otherwise net/http waits for the whole body before it responds
		httpapi.WriteJSON(w, http.StatusUnauthorized, api.ErrorBody{APIVersion: api.Version, Error: httpapi.Error(err)})
		return
	}
	r = r.WithContext(context.WithValue(r.Context(), sessionKey{}, s))
	u.router().ServeHTTP(w, httpapi.WithCaller(r, httpapi.Caller{Browser: true, Certificate: s.certificate}))
}

func (u *Users) handleCall(c *call) (_ any, err error) {
	h, ok := workerCalls[c.name]
	if !ok || c.Method != http.MethodPost {
		return nil, api.Errorf(api.CodeNotFound, "", "unknown request of the web worker")
	}
	if err := httpapi.Decode(c.Body, &c.Credentials); err != nil {
		return nil, err
	}
	if h.needsSession {
		if c.session, err = u.authenticate(c.Context(), c.token); err != nil {
			return nil, err
		}
	}
	return h.handle(u, c)
}
