// Runs once for all tabs of a member, where the browser has shared workers. A tab may meet the worker of
// an earlier release: who changes what they tell each other gives it another name in live.js.

import { serve } from "./feed.js";

onconnect = (event) => serve(event.ports[0]);
