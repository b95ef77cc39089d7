// Runs after main.js. Browsers give up what they load when a network interface comes or goes, as with each
// container that starts: without one of its files the page would stay empty.

const RETRY_MS = 1000;

if (!document.body.dataset.begun) setTimeout(() => location.reload(), RETRY_MS);
