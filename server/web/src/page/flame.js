// Draws a flame graph from folded stacks. Callers are below callees; width is the share of samples.

const FRAME_PIXELS = 18;
const FRAME_SHARE_MIN = 0.001;
let zoomed;

function callTree(folded) {
  const frame = (name, caller) => ({ name, caller, depth: caller ? caller.depth + 1 : 0, samples: 0, callees: new Map() });
  const root = frame('all');
  for (const [, stack, samples] of folded.matchAll(/^(.*) (\d+)$/gm)) {
    let at = root;
    root.samples += +samples;
    for (const name of stack.split(';')) {
      if (!at.callees.has(name)) at.callees.set(name, frame(name, at));
      at = at.callees.get(name);
      at.samples += +samples;
    }
  }
  return root;
}

function drawFlames(base) {
  zoomed = base;
  const [boxes, sought] = [[], byId('search').value.toLowerCase()];
  let depth = 0;
  const box = (frame, from) => {
    const hue = [...frame.name].reduce((sum, letter) => (sum * 31 + letter.charCodeAt(0)) % 43, 0) + 10;
    const isSought = sought && frame.name.toLowerCase().includes(sought);
    const samples = Math.min(frame.samples, base.samples);
    depth = Math.max(depth, frame.depth);
    boxes.push(element('button', {
      title: `${frame.name}\n${count(samples)} samples, ${(100 * samples / base.samples).toFixed(1)} %`,
      onclick: () => drawFlames(frame),
      style: {
        left: share(from, base.samples),
        width: share(samples, base.samples),
        bottom: `${frame.depth * FRAME_PIXELS}px`,
        background: `hsl(${isSought ? 280 : hue} 90% 72%)`,
      },
    }, frame.name.split('::').slice(-2).join('::').replace(/^([^<]*?)>+::/, '$1::')));
  };
  const walk = (frame, from) => {
    if (!frame.samples || frame.samples < base.samples * FRAME_SHARE_MIN) return;
    box(frame, from);
    for (const callee of frame.callees.values()) {
      walk(callee, from);
      from += callee.samples;
    }
  };
  for (let caller = base.caller; caller; caller = caller.caller) box(caller, 0);
  walk(base, 0);
  byId('flames').style.height = `${(depth + 1) * FRAME_PIXELS}px`;
  byId('flames').replaceChildren(...boxes);
}

byId('search').oninput = () => zoomed && drawFlames(zoomed);

byId('sample').onclick = async ({ target: button }) => {
  const [seconds, said, link] = [+byId('seconds').value, byId('sampled'), byId('stacks')];
  button.disabled = true;
  said.value = 'Sampling…';
  try {
    const folded = await ask(`profile?seconds=${seconds}`, Math.abs(seconds) + 60);
    const root = callTree(folded);
    drawFlames(root);
    URL.revokeObjectURL(link.href);
    Object.assign(link, { href: URL.createObjectURL(new Blob([folded])), hidden: false });
    said.value = root.samples ? `${count(root.samples)} samples of CPU time. Click a frame to zoom.` : 'No samples: the workers were idle.';
  } catch (error) {
    said.value = error.message;
  }
  button.disabled = false;
};
