// Keeps a form from giving a second user a volume that is in use.

import type { Volume } from "../api.gen";
import { APIError } from "../data/client";
import * as apiPath from "../paths.gen";
import type { Action, Source, Values } from "./action";

/** volumesWithUse is the source for the volumes that are not internal. It marks those that are a LUN or the disk of a host. */
export const volumesWithUse: Source = {
  path: `${apiPath.volumes}?q=internal%3Dfalse&fields=luns`,
  watch: true,
  option: ({ name, luns }: Volume) => ({ value: name, label: luns?.length ? `${name} (in use)` : name }),
};

/** Claim names the volume that an action needs for itself, if any, and the target that may export it already. */
type Claim = (values: Values) => { volume: string | false; target?: string };

/** exclusive returns an action that changes nothing if another target exports its volume. next is the advice. */
export function exclusive(claim: Claim, next: string, action: Action): Action {
  return {
    ...action,
    async run(values, send) {
      const { volume, target } = claim(values);
      if (volume) {
        const { luns } = await send<Volume>({ method: "GET", path: apiPath.volumesByName(volume) });
        const other = luns?.find((lun) => !target || !lun.startsWith(`${target}/`));
        if (other) {
          const message = `volume ${volume} is already LUN ${other}, where other hosts may be using it`;
          throw new APIError({ code: "conflict", message, next });
        }
      }
      return action.run(values, send);
    },
  };
}
