// Runs once for all tabs of a member, where the browser has shared workers. A tab may meet the
// worker from before an upgrade: if you change their messages, rename the worker in live.js.

import { serve } from "./feed.js";

self.onconnect = (event) => serve(event.ports[0]);
