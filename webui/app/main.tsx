// The entry point of the web console.

import { render } from "preact";
import { startAdvice } from "./components/advice";
import { startSession } from "./data/session";
import { segments, startRouter } from "./router";
import { routes } from "./routes";
import { Shell } from "./shell/shell";
import { startTheme } from "./theme";

startTheme();
startSession();
startAdvice(() => import("./parts/pages"));
startRouter((path) => routes.some((route) => route.path === (segments(path)[0] ?? "")));
render(<Shell />, document.getElementById("app") as HTMLElement);
