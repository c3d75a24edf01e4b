// Package webui is the HTTP handler of the web console. It serves the embedded front end and the
// login pages, and passes API requests on to the control process, which authorizes each of them.
// The handler runs in "clusterd worker web". This comment describes everything that a browser sees.
//
// # Pages and files
//
//	GET /login?next=PATH    the login form; it works without scripts
//	GET /enter#TOKEN        a one-time link; its form sets a password and opens a session
//	GET /continue#...       continues a session from another node (api.WebPeer.Continue)
//	GET /auth/...           the style sheet and script of those three pages
//	GET /FILE               a file in dist; a name with a hash, such as app-ABCD2345.js, is immutable
//	GET any other path      dist/index.html, or a redirect to /login if the request has no cookie
//
// The fields of the forms have the labels "User name", "Password", "One-time code", "New password"
// and "Repeat the password". Their buttons are "Log in" and "Set password and log in". The login
// form asks for the one-time code in a second step, if the user has a second factor.
//
// Every response has this content security policy, so pages cannot use inline scripts, style
// attributes in markup, data: URLs or innerHTML:
//
//	default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self';
//	form-action 'self'; base-uri 'none'; frame-ancestors 'none';
//	require-trusted-types-for 'script'; trusted-types 'none'
//
// # API requests
//
// A page calls the ordinary routes in api.Routes under /v1/. The browser adds the session cookie
// __Host-blockhouse, which scripts cannot read. There is no CSRF token, because the handler refuses
// every cross-origin request except GET and HEAD. A request body must have the type
// application/json. The request headers Accept, Content-Type, If-None-Match, Last-Event-ID,
// X-Blockhouse-Timeout and X-Blockhouse-Confirm reach the control process, and no others do.
// The control process sets the field "operator" of a request, and "by" of a service lock, to the
// session's user.
//
// The following requests exist only here. Each is a POST with a JSON body.
//
//	/v1/web/login        {name, password, code}         api.WebSession; sets the cookie
//	/v1/web/link         {token}                        {user, role, totp} of a one-time link
//	/v1/web/enter        {token, name, password, code}  api.WebSession; sets the cookie
//	/v1/web/continue     {token}                        api.WebSession; sets the cookie
//	/v1/web/logout       {}                             api.Done; the page then opens /login
//	/v1/web/unlock       {password}                     api.WebSession; may replace the cookie
//	/v1/web/touch        {}                             api.WebSession; reports user activity
//	/v1/web/password     {password, new_password}       api.WebSession; closes the other sessions
//	/v1/web/totp/begin   {}                             {secret, uri, qr_size, qr_path}
//	/v1/web/totp/enable  {secret, code}                 api.WebSession; closes the other sessions
//	/v1/web/totp/disable {}                             api.WebSession
//
// qr_path is the attribute d of an SVG path that draws the dark modules of a QR code, including its
// margin, in a square viewBox of qr_size units. A password needs at least 12 characters.
//
// # Sessions
//
// A page reads GET /v1/web/session when it starts, and then about once a minute, which keeps the
// session from expiring. When the user presses a key or clicks, the page calls touch, at most once
// a minute. A session without activity becomes locked: it can still read, but each change fails
// with the reason password_required until the page calls unlock.
//
// A browser sends a cookie only to the host that has set it. To open the same page on another node,
// a page therefore links to api.WebPeer.Continue, followed by the percent-encoded path and query.
// That link works while the first node is down, and without quorum. It opens a locked session.
//
// # Confirmations
//
// Each route declares its rules for browsers in api.Rules, and docs/manual/api.md lists them.
//
// Unless the rule Confirm is api.ConfirmNothing, the control process refuses a request without the
// name that the user has typed, percent-encoded, in the header X-Blockhouse-Confirm. The refusal has
// the expected name in the same header.
//
// Fencing a node, force-promoting a replica and releasing a service have the field "confirm" in
// their bodies instead. POST /v1/fence/ack needs the word "absolutely" in that field, the epoch
// that the page has shown, and a reason.
//
// The routes with api.BrowserRecentPassword and the requests under /v1/web/totp also need a password
// that the user has entered within the last ten minutes.
//
// The routes with api.BrowserNever and GET /v1/cluster-conf?secrets=1 are never allowed. They include
// those that issue a user's certificate, so a page creates a link to create a user of the console.
//
// # Errors
//
// An error is an api.ErrorBody. Pages branch on its code and reason:
//
//	status  code         reason             meaning, and what the page does
//	401     denied       no_session         It opens /login?next=PATH.
//	403     denied       password_required  It prompts for the password, calls unlock and retries.
//	403     denied       role               The user's role is too low. The message names the role.
//	403     denied       not_for_browsers   The request is only possible with clusteradm.
//	403     denied       login_failed       The name, the password or the code is wrong.
//	403     denied       code_required      The user has a second factor, and the code is missing.
//	403     denied       link_invalid       The link was already used or has expired.
//	403     denied                          The request came from another origin.
//	409     conflict     rate_limit         There were too many requests or wrong passwords.
//	412     refused      confirm_required   The typed confirmation is missing or wrong.
//	415     usage                           The body is not application/json.
//	421     denied                          The host name is unknown (clusteradm web name add).
//	429                                     The address has too many open requests. There is no body.
//	503     no_quorum                       The cluster cannot make changes.
//	503     unreachable                     The node's control process does not respond.
package webui
