// What the asset xterm.js defines.

declare const Terminal: typeof import("@xterm/xterm").Terminal;
declare const FitAddon: typeof import("@xterm/addon-fit");

// The parts of noVNC that screen.js uses. Its package has no types.

declare module "*/core/rfb.js" {
  export default class RFB extends EventTarget {
    constructor(target: HTMLElement, channel: object);
    background: string;
    scaleViewport: boolean;
    focus(): void;
    sendCtrlAltDel(): void;
    sendKey(keysym: number, code: string | null, down?: boolean): void;
  }
}
