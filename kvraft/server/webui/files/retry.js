// Runs after main.js. Browsers abort pending loads when a network interface appears or disappears,
// as when a container starts. With a script missing the page would stay empty, so reload it.

const RETRY_MS = 1000;

if (!document.body.dataset.begun) setTimeout(() => location.reload(), RETRY_MS);
